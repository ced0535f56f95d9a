//! Memory of a job: its estimate, and one line on what it got and used.

use fleetune_shared::view::JobView;
use fleetune_shared::{AttemptRecord, ByteSize, PeakSource, Ratio};

use crate::output::estimated_for;

/// Returns the estimate, as `init` and `estimate` state it, and the details of the last attempt.
pub(super) fn lines(job: &JobView) -> Vec<String> {
    let mut lines = vec![format!("{} {}", job.estimate.total(), estimated_for(job.device))];
    let record = job.attempts.last().filter(|record| record.attempt == job.attempt);
    let peak = match &job.summary {
        Some(summary) => Some((summary.memory_bytes_peak, summary.peak_source)),
        None => record.and_then(|record| Some((record.vram_bytes_peak?, record.peak_source))),
    };
    let record = record.filter(|record| record.vram_bytes_reserved.0 > 0);
    lines.extend(usage(peak, record.map(|record| record.vram_bytes_reserved)));
    lines.extend(record.and_then(|record| reason(job, record)));
    lines
}

/// Compares the peak with the reservation, which is what the fleet promises.
fn usage(peak: Option<(ByteSize, PeakSource)>, reserved: Option<ByteSize>) -> Option<String> {
    let Some((peak, source)) = peak else {
        return reserved.map(|reserved| format!("{reserved} reserved"));
    };
    let by = if source == PeakSource::Driver { " by the driver" } else { "" };
    let limit = match reserved {
        Some(reserved) if peak <= reserved => format!(", within the {reserved} reserved"),
        Some(reserved) => format!(", above the {reserved} reserved"),
        None => String::new(),
    };
    Some(format!("its peak{by} was {peak}{limit}"))
}

/// Says why a reservation differs from the estimate.
fn reason(job: &JobView, record: &AttemptRecord) -> Option<String> {
    let is_larger =
        record.vram_bytes_reserved > record.correction.times(record.vram_bytes_estimated);
    let spare = "the estimate is its minimum: with spare memory, it";
    if is_larger && job.oom_retry.is_some() {
        Some("it got more, because it ran out of memory".into())
    } else if is_larger && job.kind().trains() {
        Some(format!("{spare} recomputes less"))
    } else if is_larger && job.kind().makes_scores() {
        Some(format!("{spare} decodes more answers at a time"))
    } else if record.correction == Ratio::ONE {
        None
    } else {
        Some(format!("it got the estimate × {}, from earlier peaks", record.correction))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_is_compared_with_the_reservation() {
        let peak = |gib: u64| Some((ByteSize(gib << 30), PeakSource::Driver));
        let text = |gib| usage(peak(gib), Some(ByteSize(2 << 30))).unwrap();
        assert_eq!(text(1), "its peak by the driver was 1.00 GiB, within the 2.00 GiB reserved");
        assert!(text(3).ends_with("above the 2.00 GiB reserved"));
    }
}
