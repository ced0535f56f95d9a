//! Lack of host memory while a trainer starts.
//!
//! The trainer's own check does not see what it and other trainers are about to take. A lack before its first
//! step is therefore a machine fault, like a failure of that check, so the job backs off and no owner is blamed.
//! Later, the job [gives way to the owner](crate::owner).

use std::time::Duration;

use fleetune_shared::job_kind::JobKind;
use fleetune_shared::{ByteSize, TrainerEvent};
use fleetune_train::locked_memory::unused_host_memory;

use super::TrainerOutput;

/// Interval between readings of the available memory.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Resolves with the message of a machine fault once less than `floor` is available; never if that is 0.
pub(super) async fn lack_at_start(floor: ByteSize, declared: Option<ByteSize>) -> String {
    if floor.0 == 0 {
        return std::future::pending().await;
    }
    loop {
        if let Some(unused) = unused_host_memory(declared).filter(|bytes| *bytes < floor) {
            return format!(
                "only {unused} of host memory was available before the job's first step, expected at \
                 least {floor}; free memory on this machine"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a trainer has taken its host memory by the time of this output. A training locks a part of it
/// in its first step. An evaluation reports no steps, and a loop may wait long for its script.
pub(super) fn ends_start(output: &TrainerOutput, kind: JobKind) -> bool {
    let TrainerOutput::Event(event) = output else { return false };
    match **event {
        TrainerEvent::Step(_) => true,
        TrainerEvent::Started { .. } => !kind.trains() || kind.is_scripted(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_training_still_starts_after_it_has_loaded() {
        let started = TrainerEvent::Started { step: 0, steps_total: 9 };
        let started = TrainerOutput::Event(Box::new(started));
        let kinds = [JobKind::Train, JobKind::Evaluate, JobKind::Loop];
        assert_eq!(kinds.map(|kind| ends_start(&started, kind)), [false, true, true]);
    }
}
