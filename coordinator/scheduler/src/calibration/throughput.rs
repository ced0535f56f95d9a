//! Speeds by GPU model and kind of job: the averages of finished jobs that releases keep, and the form
//! in which clients get the model of speed.

use std::collections::BTreeMap;

use fleetune_shared::GpuFamily;
use serde::{Deserialize, Serialize};

use super::{EstimateKey, ImageKey, JobKey};

/// Maximum number of stored kinds. The least recently updated one is removed.
const KINDS_MAX: usize = 512;
/// Divisor of a new speed in the moving average: its weight is one quarter.
const SMOOTHING_DIVISOR: u64 = 4;

/// Speed of a job: its maximum work divided by the time from the reservation to the result. The
/// speed includes factors common to all jobs of a kind, such as rows below the maximum length,
/// transfers and loading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Speed(u64);

impl Speed {
    /// Returns the speed for `work` done in `ms`; `None` if one of them is 0.
    #[must_use]
    pub fn of(work: u64, ms: u64) -> Option<Self> {
        let speed = (u128::from(work) * u128::from(Self::UNIT)).checked_div(u128::from(ms))?;
        (speed > 0).then(|| Self(u64::try_from(speed).unwrap_or(u64::MAX)))
    }

    /// Milliseconds in which a speed of 1 does one unit of work. The scale keeps the integer speed
    /// of tiny models above 0.
    const UNIT: u64 = 1_000_000;

    /// Returns the speed of `work` in a second; `None` for 0.
    pub(crate) fn per_second(work: u64) -> Option<Self> {
        (work > 0).then(|| Self(work.saturating_mul(Self::UNIT / 1000)))
    }

    /// Returns the speed at which a unit of work takes `ms`.
    pub(super) fn of_unit_ms(ms: f64) -> Self {
        Self(((Self::UNIT as f64 / ms).round() as u64).max(1))
    }

    /// Returns the milliseconds for a unit of work.
    pub(crate) fn unit_ms(self) -> f64 {
        Self::UNIT as f64 / self.0.max(1) as f64
    }

    /// Returns the duration of `work` in milliseconds, rounded down.
    pub(crate) fn whole_ms(self, work: u64) -> u64 {
        let ms = u128::from(work) * u128::from(Self::UNIT) / u128::from(self.0.max(1));
        u64::try_from(ms).unwrap_or(u64::MAX)
    }

    /// Returns the duration of `work` in milliseconds, rounded to the nearest.
    #[must_use]
    pub fn duration_ms(self, work: u64) -> u64 {
        let speed = u128::from(self.0.max(1));
        let ms = (u128::from(work) * u128::from(Self::UNIT) + speed / 2) / speed;
        u64::try_from(ms).unwrap_or(u64::MAX)
    }
}

/// Measured speeds by kind of job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<Entry>", into = "Vec<Entry>")]
pub struct ThroughputStats {
    learned: BTreeMap<Kind, MovingAverage>,
    /// Number of updates, used to find the oldest kind.
    clock: u64,
}

/// GPU family and calibration key of jobs.
type Kind = (GpuFamily, JobKey);

#[derive(Clone, Copy, Debug, PartialEq)]
struct MovingAverage {
    speed: Speed,
    /// Value of the update counter at the last update.
    at: u64,
}

/// Serialized form: JSON maps cannot have such keys.
#[derive(Serialize, Deserialize)]
struct Entry {
    family: GpuFamily,
    #[serde(flatten)]
    estimate_key: EstimateKey,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    images: Option<ImageKey>,
    speed: Speed,
    at: u64,
}

impl From<Vec<Entry>> for ThroughputStats {
    fn from(entries: Vec<Entry>) -> Self {
        let clock = entries.iter().map(|entry| entry.at).max().unwrap_or(0);
        let learned =
            entries.into_iter().map(|Entry { family, estimate_key, images, speed, at }| {
                ((family, JobKey { text: estimate_key, images }), MovingAverage { speed, at })
            });
        Self { learned: learned.collect(), clock }
    }
}

impl From<ThroughputStats> for Vec<Entry> {
    fn from(speeds: ThroughputStats) -> Self {
        let entry = |((family, JobKey { text, images }), MovingAverage { speed, at })| Entry {
            family,
            estimate_key: text,
            images,
            speed,
            at,
        };
        speeds.learned.into_iter().map(entry).collect()
    }
}

impl ThroughputStats {
    /// Returns the speed of a kind of job; `None` before the first one has succeeded.
    #[must_use]
    pub fn of(&self, family: GpuFamily, estimate_key: EstimateKey) -> Option<Speed> {
        self.of_job(family, JobKey { text: estimate_key, images: None })
    }

    /// Returns the same for a job that may have images.
    pub(crate) fn of_job(&self, family: GpuFamily, job: JobKey) -> Option<Speed> {
        self.learned.get(&(family, job)).map(|learned| learned.speed)
    }

    /// Returns the speeds, each multiplied by the factor of its GPU model.
    pub(crate) fn scaled(&self, factor: impl Fn(GpuFamily) -> f64) -> Self {
        let mut scaled = self.clone();
        for ((family, _), learned) in &mut scaled.learned {
            learned.speed = Speed::of_unit_ms(learned.speed.unit_ms() / factor(*family));
        }
        scaled
    }

    /// Records a speed in place of the average.
    pub(super) fn replace(&mut self, family: GpuFamily, job: JobKey, speed: Speed) {
        self.learned.remove(&(family, job));
        self.record_job(family, job, speed);
    }

    /// Records the speed of a successful job.
    pub fn record(&mut self, family: GpuFamily, estimate_key: EstimateKey, speed: Speed) {
        self.record_job(family, JobKey { text: estimate_key, images: None }, speed);
    }

    /// Records the same for a job that may have images.
    pub(crate) fn record_job(&mut self, family: GpuFamily, job: JobKey, speed: Speed) {
        let kind = (family, job);
        if !self.learned.contains_key(&kind) && self.learned.len() == KINDS_MAX {
            let oldest = self.learned.iter().min_by_key(|(_, learned)| learned.at);
            if let Some(oldest) = oldest.map(|(kind, _)| *kind) {
                self.learned.remove(&oldest);
            }
        }
        self.clock += 1;
        let at = self.clock;
        let learned = self.learned.entry(kind).or_insert(MovingAverage { speed, at });
        let kept = learned.speed.0 - learned.speed.0 / SMOOTHING_DIVISOR;
        learned.speed = Speed(kept.saturating_add(speed.0 / SMOOTHING_DIVISOR).max(1));
        learned.at = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calibration::{AttentionKind, DtypeKind, LayerKinds, Log2Bucket, MethodKind};

    fn estimate_key(tokens: u64) -> EstimateKey {
        EstimateKey {
            method: MethodKind::Lora,
            online: None,
            dtype: DtypeKind::Bfloat16,
            attention: AttentionKind::Full,
            layers: LayerKinds::default(),
            length: Log2Bucket::of(tokens),
            parameters: Log2Bucket::of(1 << 27),
        }
    }

    #[test]
    fn work_takes_as_long_as_it_took() {
        let speed = Speed::of(5_000, 2_000).unwrap();
        assert_eq!(speed.duration_ms(5_000), 2_000);
        assert_eq!(speed.duration_ms(12_500), 5_000);
        assert_eq!(Speed::of(0, 2_000), None);
        assert_eq!(Speed::of(5_000, 0), None);
        assert_eq!(
            Speed::of(1, 900_000).unwrap().duration_ms(1),
            1_000_000,
            "a tiny model has a speed too"
        );
    }

    #[test]
    fn the_first_counts_whole_and_later_ones_a_quarter() {
        let (mut speeds, family) = (ThroughputStats::default(), GpuFamily::default());
        assert_eq!(speeds.of(family, estimate_key(512)), None);
        speeds.record(family, estimate_key(512), Speed(800));
        assert_eq!(speeds.of(family, estimate_key(512)), Some(Speed(800)));
        speeds.record(family, estimate_key(512), Speed(1_600));
        assert_eq!(speeds.of(family, estimate_key(512)), Some(Speed(1_000)));
        assert_eq!(speeds.of(family, estimate_key(2_048)), None, "another kind");
    }

    #[test]
    fn stats_are_bounded_and_round_trip() {
        let mut speeds = ThroughputStats::default();
        for number in 0..=KINDS_MAX as u64 {
            let name = format!("GPU {number}");
            let family = GpuFamily::of(&fleetune_shared::Gpu {
                name,
                vram_bytes_total: fleetune_shared::ByteSize(1),
                compute_capability: None,
                device: fleetune_shared::Device::Cpu,
            });
            speeds.record(family, estimate_key(512), Speed(number + 1));
        }
        assert_eq!(speeds.learned.len(), KINDS_MAX);
        assert!(speeds.learned.values().all(|learned| learned.speed > Speed(1)), "the oldest went");
        let text = serde_json::to_string(&speeds).unwrap();
        assert_eq!(serde_json::from_str::<ThroughputStats>(&text).unwrap(), speeds);
    }
}
