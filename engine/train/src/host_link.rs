//! The self-test's measurement of a GPU's machine, which agents offer.

use std::sync::Arc;

use fleetune_compute::gpu::Gpu;
use fleetune_compute::internal::{measure_bus, measure_lockable};
use fleetune_shared::ByteSize;
use fleetune_shared::internal::HostLink;

use crate::{EngineError, Result, host_memory};

/// Most memory that is locked in search of a limit. Users of WSL2 report limits of 0.5 to 1 GiB, and each
/// further GiB would delay the start of every agent.
const TRIED_BYTES_MAX: u64 = 1536 << 20;
/// Divisor of the available memory: the search takes at most a quarter.
const TRIED_SHARE: u64 = 4;

/// Measures the bus of `gpu`, and looks for a small limit of locked memory.
///
/// # Errors
/// If the GPU is full or fails, or its clock gives a rate that no bus has.
pub fn measure_host_link(gpu: &Arc<Gpu>) -> Result<HostLink> {
    let bus = measure_bus(gpu)?;
    let available = host_memory::available(ByteSize(0))?;
    let link = HostLink {
        // Further digits are noise.
        bus_bytes_per_second: bus.map(|rate| ((rate / 1e6).round() * 1e6) as u64),
        lockable_bytes: measure_lockable(gpu, tried_bytes(available))?,
    };
    link.check().map_err(EngineError::machine)?;
    Ok(link)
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
