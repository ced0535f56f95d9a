//! Tokens per second of a job's latest steps, as its trainer reports them. Their median is the
//! speed of the job's card. Only the leader has them; a timing stores the median.

use std::collections::VecDeque;

use fleetune_shared::StepMetrics;
use fleetune_shared::internal::computed_tokens_per_second;

/// Number of steps that are kept.
const STEPS_MAX: usize = 256;
/// Fewest steps that tell a speed. The median of three ignores the first, which warms up.
pub(crate) const STEPS_MIN: u64 = 3;

/// Numbers of the latest steps with their tokens per second, oldest first.
#[derive(Clone, Debug, Default)]
pub struct StepRates(VecDeque<(u64, f64)>);

impl StepRates {
    /// Adds a reported step. Tokens that its rows share are not computed, so they do not count.
    pub fn add_metrics(&mut self, metrics: &StepMetrics) {
        let computed = computed_tokens_per_second(metrics);
        self.add(metrics.step, computed.unwrap_or(metrics.tokens_per_second));
    }

    /// Adds a step. One that is repeated after a lost attempt replaces all steps from there on.
    pub fn add(&mut self, step: u64, tokens_per_second: f64) {
        self.0.truncate(self.0.partition_point(|(kept, _)| *kept < step));
        if tokens_per_second.is_finite() && tokens_per_second > 0.0 {
            self.0.push_back((step, tokens_per_second));
        }
        if self.0.len() > STEPS_MAX {
            self.0.pop_front();
        }
    }

    /// Returns the median of the steps after `first`; `None` if they are too few.
    pub(crate) fn median_after(&self, first: u64) -> Option<f64> {
        let later = self.0.iter().filter(|(step, _)| *step > first);
        let mut rates: Vec<f64> = later.map(|(_, rate)| *rate).collect();
        rates.sort_by(f64::total_cmp);
        (rates.len() as u64 >= STEPS_MIN).then(|| rates[rates.len() / 2])
    }
}
