//! Measured times of a lead and its workers.

use fleetune_estimate::dealing::SAVING_MIN;

/// Steps with workers after which the lead times one alone again.
const DIVIDED_STEPS_MAX: u32 = 100;
/// Factor between a measurement and the mean from which a GPU's speed counts as changed.
const CHANGE_MIN: f64 = 1.3;

/// Mean of measurements in which the latest count most.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Average(Option<f64>);

impl Average {
    pub(super) fn add(&mut self, value: f64) {
        self.0 = Some(self.0.map_or(value, |mean| mean.midpoint(value)));
    }

    /// Adds a time of a GPU. After a change of its speed the earlier times would misdirect several steps, so
    /// they are dropped.
    pub(super) fn follow(&mut self, value: f64) {
        self.0 = self.0.filter(|mean| mean.max(value) < CHANGE_MIN * mean.min(value));
        self.add(value);
    }

    pub(super) fn get(self) -> Option<f64> {
        self.0
    }
}

/// The lead's pace in steps that it computes alone. That on its share would not do: if a pass takes a second
/// whatever its rows, half of the rows take a second too, and a step of 1.5 s would seem to gain.
#[derive(Debug, Default)]
pub(super) struct Baseline {
    per_token: Average,
    steps: u32,
    divided_since: u32,
    /// Whether the last step had workers and saved no time.
    is_in_doubt: bool,
}

impl Baseline {
    /// Returns whether the lead is to compute the next step alone. The first one includes the warm-up.
    pub(super) fn is_due(&self) -> bool {
        self.steps < 2 || self.is_in_doubt || self.divided_since >= DIVIDED_STEPS_MAX
    }

    pub(super) fn count_alone(&mut self, per_token: f64) {
        if self.steps == 1 {
            self.per_token = Average::default();
        }
        self.per_token.add(per_token);
        (self.steps, self.divided_since, self.is_in_doubt) =
            (self.steps.saturating_add(1), 0, false);
    }

    /// Notes a step with workers. Returns how many times as fast it was, and whether that is a gain.
    pub(super) fn count_divided(&mut self, per_token: f64) -> (f64, bool) {
        let speedup = self.per_token.get().map_or(1.0, |alone| alone / per_token);
        self.divided_since += 1;
        self.is_in_doubt = speedup * (1.0 - SAVING_MIN) <= 1.0;
        (speedup, !self.is_in_doubt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noise_is_averaged_and_a_change_of_speed_counts_at_once() {
        let mut time = Average::default();
        let means = [1.0, 1.25, 2.0, 2.5, 1.0].map(|value| {
            time.follow(value);
            time.get().unwrap()
        });
        assert_eq!(means, [1.0, 1.125, 2.0, 2.25, 1.0]);
    }

    #[test]
    fn a_gain_is_measured_against_warm_steps_of_the_lead_alone() {
        let mut baseline = Baseline::default();
        for seconds in [9.0, 1.0] {
            assert!(baseline.is_due());
            baseline.count_alone(seconds);
        }
        assert_eq!((baseline.count_divided(0.5), baseline.is_due()), ((2.0, true), false));
        assert_eq!((baseline.count_divided(1.25), baseline.is_due()), ((0.8, false), true));
        baseline.count_alone(1.0);
        let steps =
            std::iter::from_fn(|| (!baseline.is_due()).then(|| baseline.count_divided(0.5)));
        assert_eq!(steps.count(), 100);
    }
}
