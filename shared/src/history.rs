//! Reserved, estimated and measured memory of past attempts.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AgentName, Attempt, ByteSize, Estimate, GpuFamily, Ratio};

/// Largest micro-batch of a run and the estimate for exactly that size. A measured peak is compared
/// with this estimate: rows shorter than `max_length` need less than the estimate that placed the
/// job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredBatch {
    /// Number of rows.
    pub rows: u64,
    /// Tokens in all rows.
    pub tokens: u64,
    /// Estimate for this micro-batch under the memory plan of the run.
    pub estimate: Estimate,
}

impl MeasuredBatch {
    /// Returns the average tokens per row, rounded up.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.tokens.div_ceil(self.rows.max(1))
    }
}

/// Source of a peak measurement. The two sources are not equal: the driver's value also includes
/// the process's context and caches.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum PeakSource {
    /// The trainer, which counts its own allocations.
    #[default]
    Trainer,
    /// The GPU driver, which measures the trainer's process.
    Driver,
}

impl PeakSource {
    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trainer => "trainer",
            Self::Driver => "driver",
        }
    }
}

/// Peak memory use of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPeak", into = "StoredPeak")]
pub struct Peak {
    /// Peak in bytes.
    pub bytes: ByteSize,
    /// Source of the measurement.
    pub source: PeakSource,
}

/// Serialised form of [`Peak`]. A trainer's peak is a plain number, as in logs written before
/// driver measurements existed.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredPeak {
    Bytes(ByteSize),
    WithSource { bytes: ByteSize, source: PeakSource },
}

impl From<StoredPeak> for Peak {
    fn from(stored: StoredPeak) -> Self {
        match stored {
            StoredPeak::Bytes(bytes) => Self { bytes, source: PeakSource::Trainer },
            StoredPeak::WithSource { bytes, source } => Self { bytes, source },
        }
    }
}

impl From<Peak> for StoredPeak {
    fn from(Peak { bytes, source }: Peak) -> Self {
        match source {
            PeakSource::Trainer => Self::Bytes(bytes),
            PeakSource::Driver => Self::WithSource { bytes, source },
        }
    }
}

/// Outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttemptEnd {
    /// The attempt produced a result.
    Finished,
    /// The attempt needed more memory than was reserved.
    OutOfMemory,
    /// The attempt failed for another reason.
    Failed,
    /// The attempt was stopped: preempted, cancelled, or lost with its agent.
    Released,
}

/// Record of an attempt that has ended. Byte values refer to GPU memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttemptRecord {
    /// Number of the attempt.
    pub attempt: Attempt,
    /// Agent that ran it.
    pub agent: AgentName,
    /// Family of the GPU.
    #[schemars(with = "serde_json::Value")]
    pub family: GpuFamily,
    /// Time of the reservation, in milliseconds since the Unix epoch.
    #[serde(alias = "began_ms")]
    pub started_ms: u64,
    /// Time of the release, in milliseconds since the Unix epoch.
    pub ended_ms: u64,
    /// `finished`, `out_of_memory`, `failed`, or `released` if it was preempted, cancelled or lost.
    #[schemars(with = "serde_json::Value")]
    pub end: AttemptEnd,
    /// Estimate for the recipe.
    #[schemars(with = "u64")]
    pub vram_bytes_estimated: ByteSize,
    /// Correction factor that was applied to the estimate, learned from earlier attempts.
    #[schemars(with = "serde_json::Value")]
    pub correction: Ratio,
    /// Memory reserved for the attempt.
    #[schemars(with = "u64")]
    pub vram_bytes_reserved: ByteSize,
    /// Uncorrected estimate for the largest micro-batch of the run; `null` if not reported.
    #[serde(alias = "vram_bytes_as_run")]
    #[schemars(with = "serde_json::Value")]
    pub vram_bytes_batch_estimate: Option<ByteSize>,
    /// Measured peak; `null` if not measured.
    #[schemars(with = "serde_json::Value")]
    pub vram_bytes_peak: Option<ByteSize>,
    /// What measured that peak.
    #[serde(default)]
    #[schemars(with = "serde_json::Value")]
    pub peak_source: PeakSource,
}

impl AttemptRecord {
    /// Returns the relative error of the corrected estimate against the measured peak. `None`
    /// unless the attempt finished and reported its largest micro-batch, because other values are
    /// not comparable.
    #[must_use]
    pub fn error(&self) -> Option<Ratio> {
        let peak = self.vram_bytes_peak.filter(|_| self.end == AttemptEnd::Finished)?;
        let expected = self.correction.times(self.vram_bytes_batch_estimate?);
        Ratio::of(ByteSize(expected.0.abs_diff(peak.0)), peak)
    }

    /// Returns the memory × time that was reserved but not used, in MiB·s.
    #[must_use]
    pub fn wasted_mib_s(&self) -> u64 {
        let Some(peak) = self.vram_bytes_peak else { return 0 };
        let bytes = self.vram_bytes_reserved.0.saturating_sub(peak.0);
        let ms = self.ended_ms.saturating_sub(self.started_ms);
        (u128::from(bytes >> 20) * u128::from(ms) / 1000) as u64
    }
}

/// Accuracy of reservations over a set of attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accuracy {
    /// Attempts that finished or ran out of memory. Only these show whether a reservation was large
    /// enough.
    pub attempts: u64,
    /// Attempts that ran out of memory.
    pub out_of_memory: u64,
    /// Attempts with a known estimation error.
    pub compared: u64,
    /// Median of [`AttemptRecord::error`].
    pub error_median: Option<Ratio>,
    /// 90th percentile of [`AttemptRecord::error`].
    pub error_p90: Option<Ratio>,
    /// Memory × time that was reserved but not used, in MiB·s, over all attempts with a measured
    /// peak.
    pub wasted_mib_s: u64,
}

impl Accuracy {
    /// The part of attempts that ran out of memory; none over no attempts.
    #[must_use]
    pub fn out_of_memory_rate(&self) -> Option<f64> {
        (self.attempts > 0).then(|| self.out_of_memory as f64 / self.attempts as f64)
    }

    /// Returns the memory × time that was reserved but not used, in GiB·h.
    #[must_use]
    pub fn wasted_gib_h(&self) -> f64 {
        self.wasted_mib_s as f64 / (1024.0 * 3600.0)
    }
}

/// Counts ended attempts one by one, so that their accuracy is known without going through all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttemptStats {
    records: u64,
    attempts: u64,
    out_of_memory: u64,
    wasted_mib_s: u128,
    /// How many attempts had which [`AttemptRecord::error`].
    errors: BTreeMap<Ratio, u64>,
}

impl AttemptStats {
    /// Counts an attempt.
    pub fn add(&mut self, record: &AttemptRecord) {
        let (attempts, out_of_memory) = Self::decided(record);
        self.records += 1;
        self.attempts += attempts;
        self.out_of_memory += out_of_memory;
        self.wasted_mib_s += u128::from(record.wasted_mib_s());
        if let Some(error) = record.error() {
            *self.errors.entry(error).or_default() += 1;
        }
    }

    /// Takes back an attempt that was counted.
    pub fn remove(&mut self, record: &AttemptRecord) {
        let (attempts, out_of_memory) = Self::decided(record);
        self.records -= 1;
        self.attempts -= attempts;
        self.out_of_memory -= out_of_memory;
        self.wasted_mib_s -= u128::from(record.wasted_mib_s());
        if let Some(error) = record.error()
            && let Some(count) = self.errors.get_mut(&error)
        {
            *count -= 1;
            if *count == 0 {
                self.errors.remove(&error);
            }
        }
    }

    /// Counts everything that another tally has.
    pub fn merge(&mut self, other: &Self) {
        self.records += other.records;
        self.attempts += other.attempts;
        self.out_of_memory += other.out_of_memory;
        self.wasted_mib_s += other.wasted_mib_s;
        for (error, count) in &other.errors {
            *self.errors.entry(*error).or_default() += count;
        }
    }

    /// Whether nothing is counted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Whether an attempt shows if its reservation was enough, and whether it was not.
    fn decided(record: &AttemptRecord) -> (u64, u64) {
        match record.end {
            AttemptEnd::Finished => (1, 0),
            AttemptEnd::OutOfMemory => (1, 1),
            AttemptEnd::Failed | AttemptEnd::Released => (0, 0),
        }
    }

    /// Returns how well reservations matched measured peaks.
    #[must_use]
    pub fn accuracy(&self) -> Accuracy {
        Accuracy {
            attempts: self.attempts,
            out_of_memory: self.out_of_memory,
            compared: self.errors.values().sum(),
            error_median: self.error(50),
            error_p90: self.error(90),
            wasted_mib_s: u64::try_from(self.wasted_mib_s).unwrap_or(u64::MAX),
        }
    }

    /// Returns a percentile of the attempts' errors, by the method of [`quantile`].
    fn error(&self, percent: u64) -> Option<Ratio> {
        let compared: u64 = self.errors.values().sum();
        let rank = (compared * percent).div_ceil(100).max(1);
        let mut seen = 0;
        self.errors.iter().find_map(|(error, count)| {
            seen += count;
            (seen >= rank).then_some(*error)
        })
    }
}

/// Returns a percentile of `sorted` by the nearest-rank method.
#[must_use]
pub fn quantile(sorted: &[Ratio], percent: usize) -> Option<Ratio> {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn record(end: AttemptEnd, measured_batch: Option<u64>, peak: Option<u64>) -> AttemptRecord {
        AttemptRecord {
            attempt: Attempt(1),
            agent: "one".parse().unwrap(),
            family: GpuFamily::default(),
            started_ms: 0,
            ended_ms: 1_800_000,
            end,
            vram_bytes_estimated: ByteSize(8 * GIB),
            correction: Ratio::ONE,
            vram_bytes_reserved: ByteSize(8 * GIB),
            vram_bytes_batch_estimate: measured_batch.map(ByteSize),
            vram_bytes_peak: peak.map(ByteSize),
            peak_source: PeakSource::default(),
        }
    }

    #[test]
    fn errors_compare_like_with_like() {
        let finished = |measured_batch, peak| record(AttemptEnd::Finished, measured_batch, peak);
        let close = finished(Some(5 * GIB), Some(4 * GIB));
        assert_eq!(close.error(), Some(Ratio(2500)));
        assert_eq!(finished(None, Some(4 * GIB)).error(), None, "it may have run on short rows");
        assert_eq!(record(AttemptEnd::OutOfMemory, Some(GIB), Some(GIB)).error(), None);
        // 4 GiB reserved but not used, for half an hour.
        assert_eq!(close.wasted_mib_s(), 4096 * 1800);
    }

    #[test]
    fn accuracy_counts_only_conclusive_attempts() {
        let records = [
            record(AttemptEnd::Finished, Some(4 * GIB), Some(4 * GIB)),
            record(AttemptEnd::Finished, Some(3 * GIB), Some(4 * GIB)),
            record(AttemptEnd::Finished, None, None),
            record(AttemptEnd::OutOfMemory, None, Some(8 * GIB)),
            record(AttemptEnd::Released, None, None),
            record(AttemptEnd::Failed, None, None),
        ];
        let mut tally = AttemptStats::default();
        records.iter().for_each(|record| tally.add(record));
        let accuracy = tally.accuracy();
        assert_eq!((accuracy.attempts, accuracy.out_of_memory, accuracy.compared), (4, 1, 2));
        assert_eq!(accuracy.error_median, Some(Ratio(0)));
        assert_eq!(accuracy.error_p90, Some(Ratio(2500)));
        assert_eq!(accuracy.out_of_memory_rate(), Some(0.25));
        assert!((accuracy.wasted_gib_h() - 4.0).abs() < 1e-9, "two of them, half an hour each");
        let mut twice = tally.clone();
        twice.merge(&tally);
        assert_eq!(twice.accuracy().compared, 4);
        records.iter().for_each(|record| tally.remove(record));
        assert_eq!(tally, AttemptStats::default());
        assert_eq!(tally.accuracy().out_of_memory_rate(), None);
    }

    #[test]
    fn counted_errors_have_the_quantiles_of_a_list() {
        let mut tally = AttemptStats::default();
        let mut errors = Vec::new();
        for taken in (1..=40).chain(5..20) {
            let record = record(AttemptEnd::Finished, Some(8 * GIB), Some(taken * GIB / 4));
            errors.extend(record.error());
            tally.add(&record);
        }
        errors.sort_unstable();
        let accuracy = tally.accuracy();
        assert_eq!(accuracy.error_median, quantile(&errors, 50));
        assert_eq!(accuracy.error_p90, quantile(&errors, 90));
    }

    #[test]
    fn old_format_of_peaks_is_readable() {
        let peak = |source| Peak { bytes: ByteSize(7), source };
        let [own, told] = [PeakSource::Trainer, PeakSource::Driver].map(peak);
        assert_eq!(serde_json::to_string(&own).unwrap(), "7");
        for peak in [own, told] {
            let text = serde_json::to_string(&peak).unwrap();
            assert_eq!(serde_json::from_str::<Peak>(&text).unwrap(), peak);
        }
    }

    #[test]
    fn a_quantile_is_one_of_its_values() {
        let values: Vec<Ratio> = (1..=20).map(Ratio).collect();
        assert_eq!(quantile(&values, 50), Some(Ratio(10)));
        assert_eq!(quantile(&values, 95), Some(Ratio(19)));
        assert_eq!(quantile(&values[..19], 95), Some(Ratio(19)));
        assert_eq!(quantile(&[], 50), None);
    }
}
