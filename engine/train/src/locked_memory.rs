//! Errors for host memory that a run cannot lock, with their remedies.

use fleetune_compute::internal::is_refused_lock;
use fleetune_estimate::HostMemory;
use fleetune_estimate::internal::{host_peak, host_reserve};
use fleetune_shared::ByteSize;
use fleetune_system::internal::available_memory;

use crate::{EngineError, Result, host_memory};

const FREE_MEMORY: &str = "free memory on this machine";

/// Returns the memory that the system can give now; `None` if it does not tell, or the `declared` size
/// overrules it.
#[must_use]
pub fn unused_host_memory(declared: Option<ByteSize>) -> Option<ByteSize> {
    if host_memory::overrules(declared, host_memory::total()) {
        return None;
    }
    available_memory().map(ByteSize)
}

/// Checks that this machine has the memory that a run would lock, beside its owner's reserve.
///
/// # Errors
/// [`EngineError::machine`] with the sizes and remedies, or if the memory cannot be read.
pub fn require_host_memory(host: &HostMemory) -> Result<()> {
    let lack = lack_of_host_memory(host)?;
    lack.map_or(Ok(()), |lack| Err(EngineError::machine(format!("the run {lack}"))))
}

/// Describes `host`, if this machine does not have it.
pub(crate) fn lack_of_host_memory(host: &HostMemory) -> Result<Option<String>> {
    let reserve = host_reserve(host);
    let found = host_memory::available(reserve)?.filter(|found| *found < host_peak(host));
    Ok(found.map(|found| {
        let (beside, more) = match host_memory::declared() {
            Ok(Some(declared)) if declared == found => {
                (String::new(), format!("raise {}", host_memory::VARIABLE))
            }
            _ if host_memory::total() == Some(found) => (String::new(), FREE_MEMORY.to_owned()),
            _ => (format!(" beside the {reserve} for the machine's owner"), FREE_MEMORY.to_owned()),
        };
        format!("would lock {host}, but only {found} is available{beside}; {}", advice(host, &more))
    }))
}

/// Adds sizes and remedies if the driver has refused to lock a part of `host`. Other errors stay.
pub(crate) fn explain_refused_lock(error: EngineError, host: &HostMemory) -> EngineError {
    if !is_refused_lock(&error) {
        return error;
    }
    let advice = advice(host, FREE_MEMORY);
    EngineError::machine(format!("the driver cannot lock {host}: {error}; {advice}"))
}

/// Lists the changes that shrink the parts of `host`, and then the way to get `more` memory.
fn advice(host: &HostMemory, more: &str) -> String {
    // Without offloading, a run would stream as many bytes more.
    let offloads = host.layers.0 == 0 && host.activations.0 + host.embedding.0 > 0;
    let changes = [
        (host.layers.0 > 0, "choose a larger GPU or a smaller base, "),
        (host.activations.0 > 0, "lower per_device_train_batch_size or max_length, "),
        (offloads, "set activation_offloading: false, "),
        (host.optimizer.0 > 0, "choose an optimizer that is not paged or has smaller states, "),
    ];
    let useful: String = changes.iter().filter(|(helps, _)| *helps).map(|(_, it)| *it).collect();
    format!("{useful}or {more}")
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn streamed_blocks_must_leave_the_reserve() {
        // The margin is for other programs, which take and free memory meanwhile.
        let unused = available_memory().unwrap();
        let mut host = HostMemory::default();
        host.layers = ByteSize(unused.saturating_sub(2 << 30).max(1));
        let lack = lack_of_host_memory(&host).unwrap().unwrap();
        let is_reserve_named = lack.contains("beside the 4.00 GiB for the machine's owner");
        assert!(is_reserve_named || host_memory::is_limited(), "{lack}");
    }
}
