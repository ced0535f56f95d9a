//! Tokens per second of a job's latest steps, as its trainer reports them. Their median is the
//! speed of the job's card. Only the leader has them; a timing stores the median.

use std::collections::VecDeque;

use fleetune_shared::StepMetrics;
use fleetune_shared::shared_tokens::computed_tokens_per_second;

/// Number of steps that are kept.
const STEPS_MAX: usize = 256;
/// Fewest steps that tell a speed. The median of three ignores the first, which warms up.
pub(crate) const STEPS_MIN: u64 = 3;
/// Most steps in a group, and fewest groups. The median of five ignores the warm-up and one stall.
const GROUP_STEPS_MAX: usize = 8;
const GROUPS_MIN: usize = 5;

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

    /// Returns the median rate of groups of consecutive steps after `first`; `None` if they are too few.
    ///
    /// Single steps would hide pauses that keep coming: a throttled card that pauses in every third
    /// step has a median step at full speed.
    pub(crate) fn median_after(&self, first: u64) -> Option<f64> {
        let later = self.0.iter().filter(|(step, _)| *step > first);
        let steps: Vec<f64> = later.map(|(_, rate)| *rate).collect();
        let size = (steps.len() / GROUPS_MIN).clamp(1, GROUP_STEPS_MAX);
        let mut rates: Vec<f64> = steps.rchunks_exact(size).map(harmonic_mean).collect();
        rates.sort_by(f64::total_cmp);
        (steps.len() as u64 >= STEPS_MIN).then(|| rates[rates.len() / 2])
    }
}

/// Returns the rate of steps together, if they have equally many tokens.
fn harmonic_mean(rates: &[f64]) -> f64 {
    rates.len() as f64 / rates.iter().map(|rate| rate.recip()).sum::<f64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_that_keep_coming_count_and_one_stall_does_not() {
        let speed = |rate_of: fn(u64) -> f64| {
            let mut rates = StepRates::default();
            (1..=40).for_each(|step| rates.add(step, rate_of(step)));
            rates.median_after(0).unwrap().round() as u64
        };
        assert_eq!(speed(|step| if step == 1 || step == 20 { 0.1 } else { 100.0 }), 100);
        // Every fourth step takes five times as long, so four take as long as eight.
        assert_eq!(speed(|step| if step % 4 == 0 { 20.0 } else { 100.0 }), 50);
    }
}
