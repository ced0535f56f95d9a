//! Check of a request for more trials, before the leader proposes it.

use fleetune_shared::SweepPhase;
use fleetune_shared::internal::recipe_of_sweep;
use fleetune_shared::recipe::SweepStrategy;

use super::TRIALS_MAX;
use super::growth::may_grow;
use super::limits::{invalid, spent, trials_left};
use super::population::has_evolved;
use super::search::Search;
use crate::state::{Refusal, State, Sweep, Values};

/// Checks that a sweep would begin this number of additional trials.
///
/// # Errors
/// [`Refusal::Sweep`] with the reason why it would not.
pub fn check_extension(
    state: &State,
    sweep: &Sweep,
    trials: u64,
    now_ms: u64,
) -> Result<(), Refusal> {
    check(state, sweep, trials, now_ms).map_err(|why| Refusal::Sweep {
        sweep: sweep.spec.name.clone(),
        why: format!("cannot be extended by {trials}: {why}"),
    })
}

fn check(state: &State, sweep: &Sweep, trials: u64, now_ms: u64) -> Result<(), String> {
    let never = |why: &str| Err(format!("{why}; start a new sweep"));
    if state.is_stopped_sweep(&sweep.spec.name) {
        return never("it was stopped");
    }
    if sweep.phase == SweepPhase::Cancelled {
        return never("it was cancelled");
    }
    if sweep.spec.inputs.is_empty() {
        return never("it was submitted as a list of jobs");
    }
    let search =
        Search::of_keys(&recipe_of_sweep(&sweep.spec)).map_err(|error| error.to_string())?;
    if let Some(why) = invalid(sweep).or_else(|| spent(state, sweep, search.budget?, now_ms)) {
        return never(&why);
    }
    if search.strategy == SweepStrategy::Pbt && has_evolved(sweep) {
        return never("a population cannot grow after its first generation");
    }
    if let Some(pipeline) = state.pipeline_that_uses(sweep) {
        return Err(format!(
            "pipeline `{}` uses its best trial; wait for its end",
            pipeline.spec.name
        ));
    }
    let trials_max =
        search.grown_max.unwrap_or(search.trials_max).saturating_add(sweep.trials_added);
    if trials == 0 || trials_max.saturating_add(trials) > TRIALS_MAX as u64 {
        return Err(format!("it has {trials_max} trials, expected more and at most {TRIALS_MAX}"));
    }
    let seeds = search.seeds.group_size();
    if !trials.is_multiple_of(seeds) {
        return Err(format!(
            "it ranks by the mean of {seeds} seeds, expected a multiple of {seeds}"
        ));
    }
    if may_grow(state, sweep, &search) {
        return Ok(());
    }
    let planned = trials_left(state, sweep, trials_max);
    let taken: Vec<&Values> = sweep.trials.iter().map(|it| &it.values).collect();
    let untried = search.next_values(&taken, planned + trials).len() as u64;
    match untried.saturating_sub(planned) {
        0 => never("it already covers all combinations of its values"),
        left if left < trials => Err(format!("its values allow only {left} more")),
        _ => Ok(()),
    }
}
