//! The self-test's measurement of a GPU's machine, which agents offer.

use std::sync::Arc;

use fleetune_compute::gpu::Gpu;
use fleetune_compute::selftest::host::{measure_bus, measure_lockable};
use fleetune_shared::ByteSize;
use fleetune_shared::host_link::HostLink;

use crate::{EngineError, Result, host_memory};

/// Most memory that is locked in search of a limit. Users of WSL2 report limits of 0.5 to 1 GiB, and each
/// further GiB would delay the start of every agent.
const TRIED_BYTES_MAX: u64 = 1536 << 20;
/// Divisor of the available memory: the search takes at most a quarter.
const TRIED_SHARE: u64 = 4;

/// Measures the bus of `gpu`, and looks for a small limit of locked memory. Returns what it has found, and why
/// a measurement failed. Each stands alone, since only that of the bus needs free memory on the GPU.
#[must_use]
pub fn measure_host_link(gpu: &Arc<Gpu>) -> (HostLink, Option<String>) {
    let mut errors = Vec::new();
    let bus_bytes_per_second = bus_rate(gpu).unwrap_or_else(|error| {
        errors.push(format!("the bus: {error}"));
        None
    });
    let lockable_bytes = lockable(gpu).unwrap_or_else(|error| {
        errors.push(format!("the memory that can be locked: {error}"));
        None
    });
    let link = HostLink { bus_bytes_per_second, lockable_bytes, ..HostLink::default() };
    (link, (!errors.is_empty()).then(|| errors.join("; ")))
}

/// Fails if the GPU is full or fails, or its clock gives a rate that no bus has.
fn bus_rate(gpu: &Arc<Gpu>) -> Result<Option<u64>> {
    // Further digits are noise.
    let rate = measure_bus(gpu)?.map(|rate| ((rate / 1e6).round() * 1e6) as u64);
    let link = HostLink { bus_bytes_per_second: rate, ..HostLink::default() };
    link.check().map_err(EngineError::machine)?;
    Ok(rate)
}

fn lockable(gpu: &Arc<Gpu>) -> Result<Option<ByteSize>> {
    measure_lockable(gpu, tried_bytes(host_memory::available(ByteSize(0))?))
}

/// Returns the most memory that the search for a limit locks.
fn tried_bytes(available: Option<ByteSize>) -> ByteSize {
    ByteSize(available.map_or(0, |bytes| TRIED_BYTES_MAX.min(bytes.0 / TRIED_SHARE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_takes_little_of_a_crowded_machine() {
        let tried = |gib: Option<u64>| tried_bytes(gib.map(|gib| ByteSize(gib << 30))).0 >> 20;
        assert_eq!([Some(64), Some(2), None].map(tried), [1536, 512, 0]);
    }
}
