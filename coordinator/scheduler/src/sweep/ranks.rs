//! Ranks of results, for algorithms that compare single numbers.

use fleetune_shared::RungResult;
use fleetune_shared::recipe::SweepGoal;

use crate::state::Sweep;

/// All results of a sweep, best first.
pub(super) struct Ranks {
    sorted: Vec<RungResult>,
    goal: SweepGoal,
}

impl Ranks {
    pub(super) fn new(sweep: &Sweep, goal: SweepGoal) -> Self {
        let mut sorted: Vec<_> = sweep.trials.iter().flat_map(|it| &it.results).copied().collect();
        sorted.sort_by(|a, b| a.compare(b, goal));
        Self { sorted, goal }
    }

    /// Returns the number of better results, or infinity for a diverged run.
    pub(super) fn of(&self, result: &RungResult) -> f64 {
        let better = self.sorted.partition_point(|it| it.compare(result, self.goal).is_lt());
        result.value.map_or(f64::INFINITY, |_| better as f64)
    }
}
