//! Means over seeds, and the order of a sweep's groups of seeds.

use std::ops::Range;

use crate::recipe::SweepGoal;
use crate::sweep::RungResult;

/// Statistics of a metric over seeds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SeedMean {
    /// Number of values.
    pub n: usize,
    /// Arithmetic mean.
    pub mean: f64,
    /// Sample standard deviation, with `n - 1` in the denominator; `None` for a single value.
    pub std: Option<f64>,
}

impl SeedMean {
    /// Returns `None` without values.
    #[must_use]
    pub fn of(values: &[f64]) -> Option<Self> {
        let n = values.len();
        if n == 0 {
            return None;
        }
        let mean = values.iter().sum::<f64>() / n as f64;
        let squares: f64 = values.iter().map(|value| (value - mean) * (value - mean)).sum();
        Some(Self { n, mean, std: (n > 1).then(|| (squares / (n - 1) as f64).sqrt()) })
    }
}

/// Trials of a sweep that differ only in `seed`. They begin one after another, in the order of the
/// listed seeds.
#[derive(Clone, Debug, PartialEq)]
pub struct TrialGroup {
    /// Indices of the trials that have begun. The first stands for the group: it is chosen before
    /// any result is known, so its value is not the luckiest of several.
    pub trials: Range<usize>,
    /// Whether every seed has a value.
    pub is_complete: bool,
    /// Statistics of the values so far.
    pub value: Option<SeedMean>,
    /// Mean of their held-out losses, where those decide between equal values.
    pub eval_loss: Option<f64>,
}

impl TrialGroup {
    /// Returns the groups of `seeds` trials, best first: complete ones before the others, then as
    /// single results are ordered. `results` has the result of each trial that is complete.
    #[must_use]
    pub fn ranked(results: &[Option<RungResult>], seeds: usize, goal: SweepGoal) -> Vec<Self> {
        let group = |(number, results): (usize, &[Option<RungResult>])| {
            let mean = |read: fn(&RungResult) -> Option<f64>| {
                SeedMean::of(&Vec::from_iter(results.iter().flatten().filter_map(read)))
            };
            let value = mean(|result| result.value);
            Self {
                trials: number * seeds..number * seeds + results.len(),
                is_complete: value.is_some_and(|it| it.n == seeds),
                value,
                eval_loss: mean(|result| result.eval_loss).map(|it| it.mean),
            }
        };
        let mut groups = Vec::from_iter(results.chunks(seeds.max(1)).enumerate().map(group));
        groups.sort_by(|a, b| {
            b.is_complete.cmp(&a.is_complete).then_with(|| a.result().compare(&b.result(), goal))
        });
        groups
    }

    /// Returns the means as the result of one trial. They have 12 digits, because equal sums of
    /// other accuracies differ in their last bits.
    pub(crate) fn result(&self) -> RungResult {
        let rounded = |mean: f64| format!("{mean:.11e}").parse::<f64>().unwrap_or(mean);
        let value = self.value.map(|it| rounded(it.mean));
        RungResult { rung: 0, step: 0, value, eval_loss: self.eval_loss.map(rounded) }
    }
}
