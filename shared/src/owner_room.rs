//! Memory that stays free beside jobs, so that a program of the GPU's owner can start and be noticed.

use crate::{ByteSize, Device, Gpu};

/// Twice the default of the trigger `programs`, and more than the context of any known GPU.
const FREE_BYTES: u64 = 1 << 30;

/// Returns the part of [`Gpu::usable`] that a job gets only if it cannot run without it. With the
/// margin it is 1 GiB. It is 0 on a CPU and on a declared GPU, where no agent watches for programs.
#[must_use]
pub fn owner_room(gpu: &Gpu) -> ByteSize {
    let is_watched = gpu.device == Device::Cuda && gpu.compute_capability.is_some();
    ByteSize(if is_watched { FREE_BYTES.saturating_sub(gpu.margin().0) } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_watched_gpu_has_room_for_its_owner() {
        let mib = |device, compute_capability| {
            let vram_bytes_total = ByteSize(10_000 << 20);
            let gpu = Gpu { name: String::new(), vram_bytes_total, compute_capability, device };
            owner_room(&gpu).0 >> 20
        };
        assert_eq!(mib(Device::Cuda, Some((8, 6))), 1024 - 400);
        assert_eq!([mib(Device::Cuda, None), mib(Device::Cpu, Some((8, 6)))], [0, 0]);
    }
}
