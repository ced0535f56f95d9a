//! Data stored when an attempt ends: a record for users, and a ratio for later estimates.

use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::{
    AttemptEnd, AttemptRecord, ByteSize, Device, FailureKind, MeasuredBatch, Peak, Ratio,
    TrainSummary,
};

use crate::calibration::{EstimateKey, Key, Log2Bucket, Sample};
use crate::oom_retry::OomRetry;
use crate::state::{Job, Lease, Report, ReservationBasis};

/// Maximum number of records per job. The latest are kept.
const RECORDS_MAX: usize = 16;

/// Memory measurements of an ended attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::state) struct Measured {
    peak: Option<Peak>,
    measured_batch: Option<MeasuredBatch>,
    /// Estimate computed by the trainer.
    estimate: Option<ByteSize>,
}

impl Measured {
    /// Returns the measurements of a report; empty if it does not end an attempt.
    pub(in crate::state) fn of(report: &Report) -> Self {
        let known = |peak: &Peak| peak.bytes.0 > 0;
        match report {
            Report::Finished { summary, .. } => {
                let TrainSummary {
                    memory_bytes_peak, peak_source, measured_batch, estimate, ..
                } = &**summary;
                let peak = Peak { bytes: *memory_bytes_peak, source: *peak_source };
                Self {
                    peak: Some(peak).filter(known),
                    measured_batch: *measured_batch,
                    estimate: estimate.map(|estimate| estimate.total()),
                }
            }
            Report::Failed { vram_bytes_peak, .. }
            | Report::OutOfMemory { vram_bytes_peak, .. }
            | Report::Released { vram_bytes_peak, .. } => {
                Self { peak: vram_bytes_peak.filter(known), ..Self::default() }
            }
            Report::Started { .. } | Report::Checkpoint { .. } | Report::Unreadable { .. } => {
                Self::default()
            }
        }
    }
}

/// Returns how an attempt ended; `None` if it continues.
pub(in crate::state) fn end_of(report: &Report) -> Option<AttemptEnd> {
    match report {
        Report::Started { .. } | Report::Checkpoint { .. } => None,
        Report::Finished { .. } => Some(AttemptEnd::Finished),
        Report::OutOfMemory { .. } | Report::Failed { kind: FailureKind::OutOfMemory, .. } => {
            Some(AttemptEnd::OutOfMemory)
        }
        Report::Failed { .. } => Some(AttemptEnd::Failed),
        Report::Released { .. } | Report::Unreadable { .. } => Some(AttemptEnd::Released),
    }
}

fn duration_ms(record: &AttemptRecord) -> u64 {
    record.ended_ms.saturating_sub(record.started_ms)
}

impl Job {
    /// Adds a record of the current attempt, which has ended.
    pub(in crate::state) fn record(&mut self, end: AttemptEnd, measured: Measured, now_ms: u64) {
        let Some(lease) = self.lease() else { return };
        let record = AttemptRecord {
            attempt: self.attempt,
            agent: lease.agent.clone(),
            family: lease.basis.family,
            started_ms: lease.since_ms,
            ended_ms: now_ms.max(lease.since_ms),
            end,
            vram_bytes_estimated: lease.basis.vram_bytes_estimated,
            correction: lease.basis.correction,
            vram_bytes_reserved: lease.vram_bytes,
            vram_bytes_batch_estimate: measured.measured_batch.map(|ran| ran.estimate.total()),
            vram_bytes_peak: measured.peak.map(|peak| peak.bytes),
            peak_source: measured.peak.map(|peak| peak.source).unwrap_or_default(),
        };
        self.keep_record(record);
    }

    /// Adds a record in the order of attempts, and drops the first if there are too many.
    pub(in crate::state) fn keep_record(&mut self, record: AttemptRecord) {
        let at = self.attempts.iter().rposition(|it| it.attempt <= record.attempt);
        self.attempts.insert(at.map_or(0, |at| at + 1), record);
        if self.attempts.len() > RECORDS_MAX {
            self.gpu_ms_unrecorded += duration_ms(&self.attempts.remove(0));
        }
    }

    /// Returns the time for which the job had a GPU, in milliseconds.
    #[must_use]
    pub fn gpu_ms(&self, now_ms: u64) -> u64 {
        self.gpu_ms_ended() + self.lease().map_or(0, |lease| now_ms.saturating_sub(lease.since_ms))
    }

    /// Returns the same without the current attempt.
    pub(crate) fn gpu_ms_ended(&self) -> u64 {
        self.gpu_ms_unrecorded + self.attempts.iter().map(duration_ms).sum::<u64>()
    }

    /// Returns the device of the current or last attempt.
    #[must_use]
    pub fn device(&self) -> Option<Device> {
        let last = self.attempts.last().map(|record| record.family);
        self.lease().map(|lease| lease.basis.family).or(last).map(|family| family.device)
    }

    /// Returns the calibration sample of the current attempt, if it has one.
    pub(in crate::state) fn sample(
        &self,
        end: AttemptEnd,
        measured: Measured,
        has_had_workers: bool,
    ) -> Option<(Key, Sample)> {
        // The peak of a server or a loop follows its requests, and says nothing about other work.
        // That of a run that offloads leaves out the large gaps between its tensors.
        if self.spec.kind().serves() || self.spec.kind().is_scripted() || self.offloads() {
            return None;
        }
        // The worker of a training has no optimizer.
        if self.is_worker() && self.trains_with_workers() {
            return None;
        }
        // Reservations in old logs have no basis, so their GPU family is unknown.
        let lease = self.lease().filter(|lease| lease.basis != ReservationBasis::default())?;
        let Peak { bytes: peak, source } = measured.peak?;
        let family = lease.basis.family;
        let estimate_key = self.spec.estimate_key()?.text;
        let whole = match (end, self.spec.other_work(), measured.measured_batch) {
            // A lead that has workers may never compute its largest pass.
            _ if has_had_workers || self.is_grown_evaluation(lease) => None,
            (AttemptEnd::Finished, ..) if self.spec.kind().is_one_pass() => {
                Some((estimate_key, lease.basis.vram_bytes_estimated))
            }
            // The ratio applies to runs with rows of the measured length.
            (AttemptEnd::Finished, None, Some(ran)) => {
                let length = Log2Bucket::of(ran.length());
                Some((EstimateKey { length, ..estimate_key }, ran.estimate.total()))
            }
            _ => None,
        };
        let (estimate_key, sample) = match whole {
            Some((estimate_key, estimate)) => {
                (estimate_key, Sample::Exact(Ratio::of(peak, estimate)?))
            }
            None => {
                let estimate = measured.estimate.unwrap_or_else(|| self.sized_at(lease));
                (estimate_key, Sample::LowerBound(Ratio::of(peak, estimate)?))
            }
        };
        Some((Key { family, estimate_key, source }, sample))
    }

    /// Returns whether an evaluation got spare memory of a GPU, which its decoder fills.
    fn is_grown_evaluation(&self, lease: &Lease) -> bool {
        let ReservationBasis { family, vram_bytes_estimated, correction } = lease.basis;
        self.spec.kind().makes_scores()
            && family.device == Device::Cuda
            && self.oom_retry == OomRetry::Original
            && lease.vram_bytes > correction.times(vram_bytes_estimated)
    }

    /// Returns the trainer's own estimate of the current attempt. For a job that uses spare memory it
    /// is an upper bound.
    pub(in crate::state) fn sized_at(&self, lease: &Lease) -> ByteSize {
        let estimated = lease.basis.vram_bytes_estimated;
        let level = self.spec.training().map(|recipe| recipe.gradient_checkpointing());
        let uses_spare = level == Some(CheckpointingLevel::Auto) || self.work_kind().is_int8();
        let grows =
            (uses_spare && self.oom_retry == OomRetry::Original) || self.is_grown_evaluation(lease);
        if grows && estimated.0 > 0 { estimated.max(lease.vram_bytes_budget()) } else { estimated }
    }
}
