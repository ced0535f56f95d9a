//! Limits on the beginning of new trials.

use fleetune_shared::FailureKind;
use fleetune_shared::recipe::SweepBudget;
use fleetune_shared::view::JobPhase;

use crate::state::{State, Sweep, SweepTrial};

/// Number of first trials that end a sweep if all of them are invalid.
pub const INVALID_MIN: usize = 3;

/// Returns how many more trials may begin if `trials_max` are wanted. Excluded trials are replaced
/// until twice that number have begun.
pub(super) fn trials_left(state: &State, sweep: &Sweep, trials_max: u64) -> u64 {
    // A sweep that was migrated from a list of jobs has no inputs for others.
    if sweep.spec.inputs.is_empty() {
        return 0;
    }
    // Other values could not complete the group of a lost seed.
    if !sweep.spec.recipe.averaged_seeds().is_empty() {
        return trials_max.saturating_sub(sweep.trials.len() as u64);
    }
    // A trial that succeeded without an evaluation, or that a limit cut short, has no rank, and
    // neither would its replacement.
    let counts = |trial: &&SweepTrial| {
        let job = trial.job.and_then(|job| state.job(job));
        trial.excluded.is_none() || job.is_some_and(|job| job.phase.kind() == JobPhase::Succeeded)
    };
    let wanted = trials_max.saturating_sub(sweep.trials.iter().filter(counts).count() as u64);
    wanted.min(trials_max.saturating_mul(2).saturating_sub(sweep.trials.len() as u64))
}

/// Returns a message if the first trials are invalid and no later one has a result.
pub(super) fn invalid(sweep: &Sweep) -> Option<String> {
    let is_invalid = |trial: &SweepTrial| {
        trial.excluded.as_ref().is_some_and(|it| it.kind == Some(FailureKind::Input))
    };
    let all = sweep.trials.get(..INVALID_MIN)?.iter().all(is_invalid)
        && sweep.trials.iter().all(|trial| trial.results.is_empty());
    let first = sweep.trials[0].excluded.as_ref().filter(|_| all)?;
    Some(format!("its first trials are all invalid: {}", first.message))
}

/// Returns a message if the budget of a sweep is spent.
pub(super) fn spent(
    state: &State,
    sweep: &Sweep,
    budget: SweepBudget,
    now_ms: u64,
) -> Option<String> {
    let steps = sweep.trials.iter().filter_map(|trial| trial.results.last());
    let steps: u64 = steps.map(|result| result.step).sum();
    let hours = state.gpu_ms(sweep, now_ms) as f64 / 3.6e6;
    if budget.steps.is_some_and(|most| steps >= most) {
        Some(format!("its budget is spent: {steps} steps"))
    } else if budget.gpu_hours.is_some_and(|most| hours >= most) {
        Some(format!("its budget is spent: {hours:.2} GPU-hours"))
    } else {
        None
    }
}
