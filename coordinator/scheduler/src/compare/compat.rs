//! The released comparison, whose views lack their extras.

use std::collections::BTreeMap;

use fleetune_shared::internal::ReleasedView;
use fleetune_shared::view::JobView;
use fleetune_shared::{Recipe, StepMetrics};

use super::contest::{Contest, verdict_contest};
use super::order::UnknownColumn;
use super::report::Comparison;
use super::run::WholeRun;
use super::table::{Order, compare_runs};

/// Training job with everything that was measured on it.
#[derive(Clone, Debug)]
pub struct Run {
    /// The job, with its latest step.
    pub job: JobView,
    /// Its recipe.
    pub recipe: Recipe,
    /// Steps with an evaluation. Of two with the same number, the later one counts.
    pub evaluated_steps: Vec<StepMetrics>,
    /// Jobs of [`JobView::evaluations`], oldest first.
    pub evaluations: Vec<JobView>,
}

impl Run {
    /// Returns the finite values of every `eval_*` metric, by name and step.
    #[must_use]
    pub fn held_out_curves(&self) -> BTreeMap<String, BTreeMap<u64, f64>> {
        self.to_whole().held_out_curves()
    }

    pub(super) fn to_whole(&self) -> WholeRun {
        let Self { job, recipe, evaluated_steps, evaluations } = self.clone();
        let evaluations = evaluations.into_iter().map(|it| it.with_derived_extras().into());
        let job = job.with_derived_extras();
        WholeRun { job, recipe, evaluated_steps, evaluations: evaluations.collect() }
    }
}

/// Compares runs. Their views lack the token limits of evaluations, so no warning names those.
///
/// # Errors
/// If `order` names a column that the comparison lacks.
pub fn compare(runs: &[Run], order: &Order) -> Result<Comparison, UnknownColumn> {
    compare_runs(&Vec::from_iter(runs.iter().map(Run::to_whole)), order)
}

/// Returns the contest in the comparison of `runs`, if two of them keep answers.
#[must_use]
pub fn contest(runs: &[Run], comparison: &Comparison) -> Option<Contest> {
    verdict_contest(&Vec::from_iter(runs.iter().map(Run::to_whole)), comparison)
}
