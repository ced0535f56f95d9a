//! Errors for host memory that a run cannot lock, with their remedies.

use fleetune_compute::gpu::driver::is_refused_lock;
use fleetune_estimate::HostMemory;
use fleetune_estimate::host::PROCESS_BYTES;
use fleetune_shared::ByteSize;
use fleetune_system::memory::available_memory;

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

/// Returns whether neither the `declared` size, a control group nor Slurm limits the memory of this process.
#[must_use]
pub fn has_whole_machine(declared: Option<ByteSize>) -> bool {
    declared.is_none() && !host_memory::is_limited()
}

/// Returns the memory that a run could lock beside `host`; 0 if that is unknown.
pub(crate) fn lockable_beside(host: &HostMemory) -> Result<ByteSize> {
    // A run that locked nothing so far then has a reserve to leave too.
    let mut with_more = *host;
    with_more.embedding.0 += 1;
    let available = host_memory::available(with_more.headroom())?.unwrap_or_default();
    Ok(ByteSize(available.0.saturating_sub(host.peak().0)))
}

/// Checks that this machine has the memory that a run would lock, beside its process and its owner's reserve.
///
/// # Errors
/// [`EngineError::machine`] with the sizes and remedies, or if the memory cannot be read.
pub fn require_host_memory(host: &HostMemory) -> Result<()> {
    let lack = lack_of_host_memory(host)?;
    lack.map_or(Ok(()), |lack| Err(EngineError::machine(format!("the run {lack}"))))
}

/// Describes `host`, if this machine does not have it.
pub(crate) fn lack_of_host_memory(host: &HostMemory) -> Result<Option<String>> {
    let headroom = host.headroom();
    let found = host_memory::available(headroom)?.filter(|found| *found < host.peak());
    Ok(found.map(|found| {
        let (beside, more) = match host_memory::declared() {
            Ok(Some(declared)) if declared == found => {
                (String::new(), format!("raise {}", host_memory::VARIABLE))
            }
            _ if host_memory::total().is_some_and(|it| it.0 <= found.0 + PROCESS_BYTES) => (
                format!(" beside the {} for its process", ByteSize(PROCESS_BYTES)),
                FREE_MEMORY.to_owned(),
            ),
            _ => (
                format!(" beside the {headroom} for its process and the machine's owner"),
                FREE_MEMORY.to_owned(),
            ),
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
    fn streamed_blocks_must_leave_the_process_and_the_reserve() {
        // The margin is for other programs, which take and free memory meanwhile.
        let unused = available_memory().unwrap();
        let mut host = HostMemory::default();
        host.layers = ByteSize(unused.saturating_sub(2 << 30).max(1));
        let lack = lack_of_host_memory(&host).unwrap().unwrap();
        let is_reserve_named = lack.contains("beside the 5.00 GiB for its process and the machine");
        assert!(is_reserve_named || host_memory::is_limited(), "{lack}");
    }

    #[test]
    fn optional_memory_leaves_the_process_and_the_reserve() {
        let mut streaming = HostMemory::default();
        streaming.layers = ByteSize(1);
        for (host, headroom) in [(HostMemory::default(), 2 << 30), (streaming, 5 << 30)] {
            let before = available_memory().unwrap();
            let spare = lockable_beside(&host).unwrap().0;
            // The margin is for other programs.
            let unused = before.max(available_memory().unwrap()) + (1 << 30);
            assert!(spare <= unused.saturating_sub(headroom), "{spare} of {unused}");
        }
    }

    #[test]
    fn a_declared_size_is_no_whole_machine() {
        assert!(!has_whole_machine(Some(ByteSize(u64::MAX))));
    }
}
