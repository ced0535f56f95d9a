//! Memory of a job: estimated, reserved and measured.

use fleetune_shared::internal::JobDetails;
use fleetune_shared::{PeakSource, Ratio};

use crate::output::estimated_for;

/// Returns a line for each figure that is known of the current or last attempt.
pub(super) fn lines(job: &JobDetails) -> Vec<String> {
    let mut lines = vec![format!("{} {}", job.estimate.total(), estimated_for(job.device))];
    let record = job.attempts.last().filter(|record| record.attempt == job.attempt);
    if let Some(record) = record.filter(|record| record.vram_bytes_reserved.0 > 0) {
        let corrected = record.correction.times(record.vram_bytes_estimated);
        let is_larger = record.vram_bytes_reserved > corrected;
        let why = if is_larger && job.oom_retry.is_some() {
            ": more, because it ran out of memory".into()
        } else if is_larger && job.kind().trains() {
            ": with spare memory, it recomputes less".into()
        } else if is_larger && job.kind().makes_scores() {
            ": with spare memory, it decodes more answers at a time".into()
        } else if record.correction == Ratio::ONE {
            String::new()
        } else {
            format!(": the estimate × {}, from earlier peaks", record.correction)
        };
        lines.push(format!("{} reserved{why}", record.vram_bytes_reserved));
    }
    let peak = match &job.summary {
        Some(summary) => Some((summary.memory_bytes_peak, summary.peak_source)),
        None => record.and_then(|record| Some((record.vram_bytes_peak?, record.peak_source))),
    };
    if let Some((peak, source)) = peak {
        let by = if source == PeakSource::Driver { ", by the driver" } else { "" };
        let batch = job.summary.as_ref().and_then(|summary| summary.measured_batch);
        let batch = batch.map_or_else(String::new, |ran| {
            format!(" ({} estimated for its rows)", ran.estimate.total())
        });
        lines.push(format!("{peak} measured peak{by}{batch}"));
    }
    lines
}
