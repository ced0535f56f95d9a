//! Checks of a request for more trials or for more values, before the leader proposes it.

use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{RecipeKeys, SweepStrategy};
use fleetune_shared::{Recent, SweepPhase, SweepSpec};

use super::alike::check_spec;
use super::coverage::{Difference, Searched};
use super::growth::may_grow;
use super::hints::name_in_command;
use super::limits::{invalid, spent, trials_left};
use super::population::has_evolved;
use super::search::Search;
use super::{SweepError, TRIALS_MAX};
use crate::state::sweep_control::SweepOperation;
use crate::state::{Command, Refusal, State, Sweep, Values};

thread_local! {
    /// Results of [`unlike_trials`], which plans every trial. The page of a sweep asks at each change.
    static UNLIKE: Recent<SweepSpec, Option<String>, 16> = Recent::default();
}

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

/// Returns the fewest trials by which a sweep can be extended now, if any.
#[must_use]
pub fn least_extension(state: &State, sweep: &Sweep, now_ms: u64) -> Option<u64> {
    let trials = open_search(state, sweep, now_ms).ok()?.seeds.group_size();
    check(state, sweep, trials, now_ms).is_ok().then_some(trials)
}

/// Returns the search of a sweep, unless it can begin no further trial.
fn open_search(state: &State, sweep: &Sweep, now_ms: u64) -> Result<Search, String> {
    if state.is_stopped_sweep(&sweep.spec.name) {
        return never("it was stopped");
    }
    if sweep.phase == SweepPhase::Cancelled {
        return never("it was cancelled");
    }
    if sweep.spec.inputs.is_empty() {
        return never("it was submitted as a list of jobs");
    }
    let search = Search::of_keys(&sweep.spec.recipe).map_err(|error| error.to_string())?;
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
    Ok(search)
}

fn never<T>(why: &str) -> Result<T, String> {
    Err(format!("{why}; start a new sweep"))
}

/// Returns why the trials of a sweep measure different things, if so. `search` follows from `spec`.
fn unlike_trials(spec: &SweepSpec, search: &Search) -> Option<String> {
    let find = || match check_spec(spec, search) {
        Err(SweepError::Incomparable { key, metric, .. }) => {
            Some(format!("its `{key}` changes what `{metric}` measures"))
        }
        _ => None,
    };
    UNLIKE.with(|found| found.get(|known| known == spec, || (spec.clone(), find())))
}

fn check(state: &State, sweep: &Sweep, trials: u64, now_ms: u64) -> Result<(), String> {
    let search = open_search(state, sweep, now_ms)?;
    if let Some(why) = unlike_trials(&sweep.spec, &search) {
        return never(&why);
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
        0 if search.grid_size().is_some() => Err(format!(
            "it already covers all combinations of its values; \
             `fleetune sweep extend {} --set KEY=VALUE` adds a value",
            name_in_command(state, &sweep.spec.name)
        )),
        0 => never("it already covers all combinations of its values"),
        left if left < trials => Err(format!("its values allow only {left} more")),
        _ => Ok(()),
    }
}

/// Returns the command that gives a sweep the admitted specification `wider`, and the number of
/// trials that this adds.
///
/// # Errors
/// [`Refusal::Sweep`] unless `wider` only adds values or trials, so that the earlier trials are part of it.
pub fn add_values(
    state: &State,
    sweep: &Sweep,
    wider: SweepSpec,
    now_ms: u64,
) -> Result<(Command, u64), Refusal> {
    let refused = |why: String| Refusal::Sweep {
        sweep: sweep.spec.name.clone(),
        why: format!("cannot be extended: {why}"),
    };
    let added = count_added(state, sweep, &wider, now_ms).map_err(refused)?;
    let new = wider.recipe;
    let mut recipe = with_search_of(sweep.spec.recipe.clone(), &new);
    // These keys go with the inputs of `wider`, which name a reward model as its recipe does.
    (recipe.vision, recipe.sweep_visions, recipe.rewards) =
        (new.vision, new.sweep_visions, new.rewards);
    let spec = Box::new(SweepSpec { recipe, inputs: wider.inputs, ..sweep.spec.clone() });
    let operation = SweepOperation::AddValues { spec, best: state.best_trial(sweep) };
    Ok((Command::SweepControl(operation), added))
}

fn count_added(
    state: &State,
    sweep: &Sweep,
    wider: &SweepSpec,
    now_ms: u64,
) -> Result<u64, String> {
    open_search(state, sweep, now_ms)?;
    let (before, after) = (Searched::of(&sweep.spec)?, Searched::of(wider)?);
    let covered = before.require_covered_by(&after);
    covered.and_then(|()| before.require_same_trials(sweep, &after)).map_err(|it| advice(&it))?;
    // New trials get the earlier recipe, so such a change would have no effect.
    let written = Key::all().filter(|key| !key.schedules() && after.recipe.written(key).is_some());
    if let Some(key) = before.changed_keys(&after, written).first() {
        let name = key.name();
        return Err(format!("new trials keep the `{name}` of the sweep; remove that change"));
    }
    let [before, after] = [before, after].map(|it| it.count_trials(sweep, sweep.trials_added));
    match after.saturating_sub(before) {
        0 => Err(NO_TRIAL.into()),
        added => Ok(added),
    }
}

const NO_TRIAL: &str = "the change adds no trial, because the grid has these values or has reached `sweep.max_trials`; \
     give other values, or raise that limit";

/// Says why a recipe cannot extend a sweep, and what can.
fn advice(difference: &Difference) -> String {
    let why = match difference {
        Difference::Key(name) => format!("`{name}` differs from that of its trials"),
        Difference::Grid => "its grid has other keys, or lacks earlier values".into(),
        Difference::File(name) => format!("{name} has changed since its trials began"),
        Difference::Size => return NO_TRIAL.into(),
        Difference::Space => {
            return "only a grid takes more values; `--trials` adds trials to another search"
                .into();
        }
        Difference::Seeds => {
            return "the seeds of a mean cannot change; run the new seeds as another sweep, and \
                    give `fleetune compare` both"
                .into();
        }
    };
    format!("{why}; start a new sweep")
}

/// Gives the recipe of a sweep the values of `wider`. It keeps all else, such as a priority or a GPU that
/// flags have set.
pub(super) fn with_search_of(mut recipe: RecipeKeys, wider: &RecipeKeys) -> RecipeKeys {
    if let Some((own, wider)) = recipe.sweep.as_mut().zip(wider.sweep.as_ref()) {
        (own.parameters, own.max_trials) = (wider.parameters.clone(), wider.max_trials);
    }
    recipe
}
