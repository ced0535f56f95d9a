//! Speed of a sweep's own trials on each GPU family, and how much the trials differ.

use std::collections::BTreeMap;

use fleetune_shared::{AttemptEnd, GpuFamily, RungResult};

use crate::state::Job;

/// Spread that is assumed before trials show their own, and the number of trials that it counts as.
const SPREAD_ASSUMED: f64 = 0.25;
const SPREAD_WEIGHT: f64 = 2.0;
/// Margin of a speed that only other jobs have shown.
const MARGIN_OF_OTHERS: f64 = 0.4;

/// Job of a trial with what it has shown so far.
pub(super) struct Witness<'a> {
    pub(super) job: &'a Job,
    pub(super) results: &'a [RungResult],
    /// Milliseconds for a step of its current attempt.
    pub(super) step_ms: Option<f64>,
}

/// Measured speeds. Work is in the unit of [`fleetune_shared::JobSpec::work_of`].
pub(super) struct Pace {
    /// Milliseconds for a unit of work, without `setup_ms`.
    pub(super) by_family: BTreeMap<GpuFamily, f64>,
    /// Time that a witness takes, as a multiple of the mean.
    pub(super) factors: BTreeMap<usize, f64>,
    /// Standard deviation of the logarithms of those factors.
    pub(super) spread: f64,
    /// Median time from a reservation to the start of its trainer.
    pub(super) setup_ms: f64,
}

impl Pace {
    pub(super) fn of(witnesses: &[Witness<'_>]) -> Self {
        let mut setups: Vec<u64> = witnesses.iter().filter_map(Witness::setup_ms).collect();
        setups.sort_unstable();
        let setup_ms = setups.get(setups.len() / 2).map_or(0.0, |ms| *ms as f64);
        let samples: Vec<_> = witnesses.iter().map(|it| it.samples(setup_ms)).collect();
        let by_family = means(samples.iter().flatten().copied());
        let factors = means(samples.iter().enumerate().flat_map(|(witness, own)| {
            let by_family = &by_family;
            own.iter().map(move |(family, pace)| (witness, pace / by_family[family]))
        }));
        let squares: f64 = factors.values().map(|factor| factor.ln().powi(2)).sum();
        let freedom = factors.len().saturating_sub(by_family.len()) as f64;
        let variance =
            (squares + SPREAD_WEIGHT * SPREAD_ASSUMED.powi(2)) / (freedom + SPREAD_WEIGHT);
        Self { by_family, factors, spread: variance.sqrt(), setup_ms }
    }

    /// Returns the uncertainty of the mean speed, as the logarithm of a factor: a little more than
    /// the 80 % interval of a mean.
    pub(super) fn margin(&self) -> f64 {
        match self.factors.len() {
            0 => MARGIN_OF_OTHERS,
            trials => 0.03 + 1.3 * self.spread / (trials as f64).sqrt(),
        }
    }
}

impl Witness<'_> {
    fn setup_ms(&self) -> Option<u64> {
        let first = self.job.attempts.first().map(|record| record.started_ms);
        self.job.started_ms?.checked_sub(first.or(self.job.lease().map(|lease| lease.since_ms))?)
    }

    /// Returns the milliseconds for a unit of work in each attempt whose steps are known.
    fn samples(&self, setup_ms: f64) -> Vec<(GpuFamily, f64)> {
        let job = self.job;
        let Some(total) = job.steps_total.filter(|steps| *steps > 0) else { return Vec::new() };
        let Some(work) = job.spec.work_of(total) else { return Vec::new() };
        let mut step_ms = Vec::from_iter(job.lease().map(|it| it.basis.family).zip(self.step_ms));
        if job.stop.is_none() && job.resumed_from.is_none() {
            // Each finished attempt has given one result. Only the latest attempts have records.
            let finished = |at: &usize| job.attempts[*at].end == AttemptEnd::Finished;
            let attempts = (0..job.attempts.len()).rev().filter(finished);
            let results = (0..self.results.len()).rev();
            for (at, result) in attempts.zip(results.filter(|it| self.results[*it].value.is_some()))
            {
                let from = result.checked_sub(1).map_or(0, |before| self.results[before].step);
                let steps = self.results[result].step.saturating_sub(from);
                // After an interruption, the attempt began at an unknown step.
                if steps > 0 && (at == 0 || finished(&(at - 1))) {
                    let record = &job.attempts[at];
                    let ms = record.ended_ms.saturating_sub(record.started_ms) as f64;
                    step_ms.push((record.family, (ms - setup_ms).max(ms / 10.0) / steps as f64));
                }
            }
        }
        let step_work = work.max(1) as f64 / total as f64;
        let measured = step_ms.into_iter().filter(|(_, ms)| *ms > 0.0);
        measured.map(|(family, ms)| (family, ms / step_work)).collect()
    }
}

/// Returns the mean of the values of each key.
pub(super) fn means<K: Ord>(values: impl Iterator<Item = (K, f64)>) -> BTreeMap<K, f64> {
    let mut sums: BTreeMap<K, (f64, f64)> = BTreeMap::new();
    for (key, value) in values {
        let (sum, count) = sums.entry(key).or_default();
        *sum += value;
        *count += 1.0;
    }
    sums.into_iter().map(|(key, (sum, count))| (key, sum / count)).collect()
}

/// Returns the mean, unless there is no value.
pub(super) fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    means(values.map(|value| ((), value))).into_values().next()
}
