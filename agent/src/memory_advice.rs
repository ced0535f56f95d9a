//! Remedies for a job that ran out of memory.

use fleetune_compute::EngineError;
use fleetune_model::generate::errors::without_training_advice;
use fleetune_shared::FailureKind;
use fleetune_shared::job_kind::JobKind;

/// Returns the remedies that a job of this kind has.
pub(crate) fn remedy(kind: JobKind) -> &'static str {
    match kind {
        JobKind::Train | JobKind::Loop | JobKind::Unknown => {
            "lower per_device_train_batch_size or max_length, or set gradient_checkpointing: true"
        }
        JobKind::Generate => "lower max_num_seqs or max_length, or set load_in_4bit: true",
        JobKind::Evaluate => "shorten the longest rows, or lower --max-new-tokens",
        JobKind::Merge => "merge on a machine with more memory",
        JobKind::Serve => "free memory on this machine, or send fewer and shorter requests",
    }
}

/// Returns the message of an error that ended a job of this kind.
pub(crate) fn message(error: &EngineError, kind: JobKind) -> String {
    let has_own_advice = matches!(kind, JobKind::Train | JobKind::Loop);
    if has_own_advice || error.kind() != FailureKind::OutOfMemory {
        return error.to_string();
    }
    format!("{}; {}", without_training_advice(error), remedy(kind))
}

#[cfg(test)]
mod tests {
    use fleetune_shared::ByteSize;

    use super::*;

    #[test]
    fn only_a_training_is_told_to_lower_its_batch() {
        let (low, high) = (ByteSize(1 << 30), ByteSize(2 << 30));
        for error in [
            EngineError::OutOfMemory { needed: high, limit: low },
            EngineError::GpuFull { held: low, total: high },
            EngineError::ReservationFull { requested: low, held: low, reserved: high },
        ] {
            assert!(message(&error, JobKind::Train).ends_with(remedy(JobKind::Train)));
            for kind in [JobKind::Generate, JobKind::Evaluate, JobKind::Merge, JobKind::Serve] {
                let text = message(&error, kind);
                assert!(text.contains(&high.to_string()) && !text.contains("train"), "{text}");
            }
        }
        assert_eq!(message(&EngineError::input("no rows"), JobKind::Evaluate), "no rows");
    }
}
