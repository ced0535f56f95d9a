//! The open view of a sweep, which orders its trials.

use fleetune_shared::internal::{Condition, SweepDetails, SweepExtras, recipe_of_sweep};
use fleetune_shared::{SweepView, TrialView};

use crate::compare::comparable::{validation_rows, validation_warning};
use crate::state::{Phase, State};

/// Joins a view with its extras, and adds those that rank its trials.
#[must_use]
pub fn ranked_sweep(state: &State, view: SweepView, mut extras: SweepExtras) -> SweepDetails {
    let seeds = state.sweep(&view.name).map(|it| recipe_of_sweep(&it.spec).averaged_seeds().len());
    extras.mean_over_seeds = seeds.filter(|count| *count > 0);
    extras.incomparable = incomparable(state, &view, extras.mean_over_seeds.unwrap_or(1));
    SweepDetails::new(view, extras).with_best()
}

/// Returns a warning if trials differ in their validation rows. In groups of `seeds` trials, each seed
/// may have its own.
fn incomparable(state: &State, view: &SweepView, seeds: usize) -> Option<String> {
    let rows = |trial: &TrialView| {
        let job = state.job(trial.job?).filter(|_| trial.excluded.is_none())?;
        let saved = match &job.phase {
            Phase::Succeeded { artifact, .. } => Some(artifact),
            _ => job.checkpoint.as_ref(),
        };
        Some((job.id, Condition::exactly(validation_rows(job.spec.inputs(), saved))))
    };
    (0..seeds).find_map(|seed| {
        validation_warning(view.trials.iter().skip(seed).step_by(seeds).filter_map(rows).collect())
    })
}
