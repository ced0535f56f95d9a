//! Measures what streamed blocks need of a GPU's machine: the bus, and page-locked memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_basics::ByteSize;

use crate::gpu::driver::is_refused_lock;
use crate::gpu::{Gpu, Memory};
use crate::tensor::{DType, GpuTensor};
use crate::{EngineError, Result};

/// Size of one locked allocation and of the largest copy. Streamed weights have about this size.
const PIECE_BYTES: usize = 32 << 20;
const FIRST_COPY_BYTES: usize = 1 << 20;
/// Time of a copy from which the next is no larger.
const LONG_COPY: Duration = Duration::from_millis(5);
/// Time of all copies, in which a link can leave its idle power state.
const ALL_COPIES: Duration = Duration::from_millis(100);

/// Returns the bytes per second at which streamed blocks would reach `gpu`: by the kernel `transfer`, or by
/// the driver if that kernel is banned. `None` if the driver locks too little memory for a measurement.
///
/// The fastest copy counts, because other programs on the GPU delay some.
///
/// # Errors
/// If the GPU is full or fails, or its clock gives a copy no time.
pub fn measure_bus(gpu: &Arc<Gpu>) -> Result<Option<f64>> {
    let Some(locked) = lock_piece(gpu)? else { return Ok(None) };
    let from = GpuTensor::bytes_of(&Arc::new(locked));
    let to = GpuTensor::uninitialized(gpu, PIECE_BYTES, DType::U8)?;
    let (mut bytes, mut fastest) = (FIRST_COPY_BYTES, 0.0_f64);
    let began = Instant::now();
    loop {
        let copy_began = Instant::now();
        let seconds = gpu.time_transfer(&to.narrow(0, 0, bytes)?, &from.narrow(0, 0, bytes)?)?;
        if seconds <= 0.0 {
            let why = format!("the GPU's clock gives no time for a copy of {bytes} bytes");
            return Err(EngineError::machine(why));
        }
        fastest = fastest.max(bytes as f64 / seconds);
        if began.elapsed() >= ALL_COPIES {
            return Ok(Some(fastest));
        }
        if copy_began.elapsed() < LONG_COPY {
            bytes = PIECE_BYTES.min(2 * bytes);
        }
    }
}

/// Locks up to `most` host memory and frees it again. Returns the memory that was locked when the driver
/// refused more; `None` if it refused nothing.
///
/// # Errors
/// If the GPU fails.
pub fn measure_lockable(gpu: &Arc<Gpu>, most: ByteSize) -> Result<Option<ByteSize>> {
    let mut locked = Vec::new();
    for _ in 0..most.0 / PIECE_BYTES as u64 {
        let Some(piece) = lock_piece(gpu)? else {
            return Ok(Some(ByteSize(locked.iter().map(Memory::bytes).sum())));
        };
        locked.push(piece);
    }
    Ok(None)
}

/// Returns `None` if the driver refuses to lock [`PIECE_BYTES`].
fn lock_piece(gpu: &Arc<Gpu>) -> Result<Option<Memory>> {
    match gpu.allocate_pinned(PIECE_BYTES) {
        Err(error) if is_refused_lock(&error) => Ok(None),
        locked => locked.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use fleetune_test_support::{in_child_process, stand_in_driver};

    use super::*;
    use crate::gpu::TRANSFER;

    const MIB: u64 = 1 << 20;

    fn stand_in() -> Arc<Gpu> {
        Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap())
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn the_bus_is_measured_by_the_copy_that_blocks_take() {
        in_child_process(&["FLEETUNE_STAND_IN_BUS=3000000000"], || {
            let gpu = stand_in();
            for kernel in [TRANSFER, "copy"] {
                gpu.account(true);
                let rate = measure_bus(&gpu).unwrap().unwrap();
                assert!((rate / 3e9 - 1.0).abs() < 1e-3, "{kernel}: {rate}");
                let account = gpu.account(false).unwrap();
                assert!(account.kernels.keys().eq([&kernel]), "{account:?}");
                assert!(account.bytes_up() > 0 && account.bytes_down() == 0);
                gpu.ban(TRANSFER, "for this test");
            }
        });
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn a_limit_of_locked_memory_is_found_only_below_the_most_to_try() {
        in_child_process(&[&format!("FLEETUNE_STAND_IN_LOCKABLE={}", 512 * MIB)], || {
            let gpu = stand_in();
            let found = |mib: u64| measure_lockable(&gpu, ByteSize(mib * MIB)).unwrap();
            // The ring of uploads has taken a part, and each measurement frees its own.
            let limit = Some(ByteSize(480 * MIB));
            assert_eq!([1024, 1024, 480, 0].map(found), [limit, limit, None, None]);
            let _all = gpu.allocate_pinned(490 << 20).unwrap();
            assert_eq!((found(1024), measure_bus(&gpu).unwrap()), (Some(ByteSize(0)), None));
        });
    }
}
