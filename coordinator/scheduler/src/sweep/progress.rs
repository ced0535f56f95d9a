//! Progress of a sweep, as lists and overviews show it.

use fleetune_shared::SweepView;
use fleetune_shared::ending::Ending;
use fleetune_shared::recipe::SweepStrategy;
use fleetune_shared::sweep_control::TrialLosses;
use fleetune_shared::sweep_view::TrialCounts;
use fleetune_shared::view::JobPhase;
use fleetune_shared::view_query::Importances;

use super::growth::grown;
use super::limits::{invalid, spent, trials_left};
use super::population::has_evolved;
use super::search::Search;
use super::view;
use crate::state::stored::listed_sweep;
use crate::state::{Job, State, Sweep};

/// Returns the view of the sweep with a name, also of one that is only a name on jobs.
#[must_use]
pub fn view_with(
    state: &State,
    name: &str,
    importances: Importances,
    now_ms: u64,
) -> Option<SweepView> {
    let Some(sweep) = state.sweep(name) else { return listed_sweep(state, name) };
    Some(match importances {
        Importances::Computed => view::sweep(state, sweep, now_ms),
        Importances::Omitted => view::without_importances(state, sweep, now_ms),
    })
}

/// Counts the trials of a view by their states.
#[must_use]
pub fn trial_counts(
    state: &State,
    view: &SweepView,
    losses: &TrialLosses,
    now_ms: u64,
) -> TrialCounts {
    let sweep = state.sweep(&view.name);
    let waiting = sweep.map_or(0, |sweep| trials_to_create(state, sweep, now_ms));
    let mut counts = TrialCounts { waiting, lost: losses.lost, ..TrialCounts::default() };
    for (number, trial) in view.trials.iter().enumerate() {
        let stored = sweep.and_then(|it| it.trials.get(number));
        let is_pruned = stored.is_some_and(|it| it.pruned);
        let job = trial.job.and_then(|id| state.job(id));
        let count = match job.map(|job| job.phase.kind()) {
            // A trial that has run to its end is done even if it has no value.
            _ if job.and_then(Job::ending) == Some(Ending::Complete) => &mut counts.done,
            _ if trial.excluded.is_some() => continue,
            // `sweep retry` has left it without a job.
            _ if trial.job.is_none() && view.phase.is_final() => continue,
            _ if trial.job.is_none() => &mut counts.waiting,
            _ if is_pruned => &mut counts.pruned,
            Some(JobPhase::Assigned | JobPhase::Running) => &mut counts.running,
            Some(JobPhase::Queued | JobPhase::Paused) => &mut counts.waiting,
            _ => &mut counts.done,
        };
        *count += 1;
    }
    counts
}

/// Returns how many more trials a sweep will create, unless its budget or its values run out, or
/// more are lost.
pub(crate) fn trials_to_create(state: &State, sweep: &Sweep, now_ms: u64) -> u64 {
    if sweep.phase.is_final()
        || state.is_stopped_sweep(&sweep.spec.name)
        || invalid(sweep).is_some()
    {
        return 0;
    }
    let Ok(search) = Search::of_keys(&sweep.spec.recipe) else { return 0 };
    let search = grown(state, sweep, search);
    let is_complete = search.strategy == SweepStrategy::Pbt && has_evolved(sweep);
    let is_spent = search.budget.is_some_and(|it| spent(state, sweep, it, now_ms).is_some());
    if is_complete || is_spent {
        return search.seeds.left_after(sweep.trials.len());
    }
    let trials_max = search.trials_wanted(sweep.trials_added);
    let wanted = trials_left(state, sweep, trials_max);
    // A grid replaces a lost trial only while it has untried combinations.
    let untried = search.grid_size().map(|all| all.saturating_sub(sweep.trials.len() as u64));
    wanted.min(untried.unwrap_or(u64::MAX))
}
