//! Description of an out-of-memory retry.

use fleetune_shared::view::{OomRetryKind, OomRetryView};

/// Describes the retry stage in one line.
pub(super) fn oom_retry(oom_retry: &OomRetryView) -> String {
    let decodes_fewer = oom_retry.change.is_some_and(|change| change.max_num_seqs.is_some());
    let step = match oom_retry.kind {
        OomRetryKind::SmallerMicroBatch if decodes_fewer => "with fewer answers at a time",
        OomRetryKind::SmallerMicroBatch => "with smaller micro-batches",
        OomRetryKind::MoreCheckpointing => "with more checkpointing",
        OomRetryKind::BiggerGpu => "with more memory",
    };
    let change = oom_retry.change.map_or_else(String::new, |change| format!(": {change}"));
    format!(
        "{step} after it ran out of memory{change}; at least {} reserved",
        oom_retry.vram_bytes_min
    )
}
