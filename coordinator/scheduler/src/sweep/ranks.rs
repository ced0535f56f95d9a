//! Ranks of results, for algorithms that compare single numbers.

use fleetune_shared::RungResult;
use fleetune_shared::recipe::SweepGoal;

use super::pruning::rungs_by_loss;
use super::search::Search;
use crate::state::Sweep;

/// All results of a sweep, best first.
pub(super) struct Ranks {
    sorted: Vec<RungResult>,
    goal: SweepGoal,
    /// Their validation losses, ascending.
    losses: Vec<f64>,
    rungs_by_loss: Vec<u32>,
}

impl Ranks {
    pub(super) fn new(sweep: &Sweep, search: &Search) -> Self {
        let mut sorted: Vec<_> = sweep.trials.iter().flat_map(|it| &it.results).copied().collect();
        sorted.sort_by(|a, b| a.compare(b, search.goal));
        let mut losses: Vec<f64> = sorted.iter().filter_map(|it| it.eval_loss).collect();
        losses.sort_by(f64::total_cmp);
        Self { sorted, goal: search.goal, losses, rungs_by_loss: rungs_by_loss(sweep, search) }
    }

    /// Returns the number of better results, by what orders the rung of this one, or infinity for a
    /// diverged run.
    pub(super) fn of(&self, result: &RungResult) -> f64 {
        let better = match result.eval_loss.filter(|_| self.rungs_by_loss.contains(&result.rung)) {
            Some(loss) => self.losses.partition_point(|it| it.total_cmp(&loss).is_lt()),
            None => self.sorted.partition_point(|it| it.compare(result, self.goal).is_lt()),
        };
        result.value.map_or(f64::INFINITY, |_| better as f64)
    }
}
