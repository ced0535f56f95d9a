//! Grids that grow past an edge that wins, and the advice for an edge that remains.
//!
//! The grid follows from the stored trials, so each leader finds the same grid.

use fleetune_shared::SweepPhase;
use fleetune_shared::recipe::keys::Fact;
use fleetune_shared::recipe::{RecipeKeys, SweepValues};
use fleetune_shared::sweep_view::{EdgeSide, SweepEdge};

use super::edge::{Edge, VALUES_MIN, edges};
use super::hints::{name_in_command, when_changeable};
use super::search::Search;
use crate::state::{Job, State, Sweep, SweepTrial, Values};

/// Returns whether a key may get values that the submission has not checked. Those that can change
/// during a run choose neither rows nor the shapes of weights.
fn grows(search: &Search, key: &str) -> bool {
    search.grown_max.is_some() && Fact::Live.holds_for(key)
}

/// Returns the search of a stored sweep with the configurations that its grid has gained, and with
/// the next one if that is due: all trials have ended, and the best lies at an edge.
pub(crate) fn grown(state: &State, sweep: &Sweep, mut search: Search) -> Search {
    search.begin_grid_with(sweep.trials.iter().map(|trial| &trial.values));
    let Some(most) = search.grown_max else { return search };
    let has_ended = |trial: &SweepTrial| {
        !trial.awaits_job() && trial.job.and_then(|job| state.job(job)).is_none_or(Job::is_final)
    };
    let begun = sweep.trials.len() as u64;
    if !sweep.phase.is_final()
        && search.grid_size() == Some(begun)
        && begun + search.seeds.group_size() <= most.saturating_add(sweep.trials_added)
        && sweep.trials.iter().all(has_ended)
        && let Some(values) = next_values(state, sweep, &search)
    {
        search.add_to_grid(values);
    }
    search
}

fn next_values(state: &State, sweep: &Sweep, search: &Search) -> Option<Values> {
    edges(state, sweep, search).into_iter().find(|it| grows(search, &it.key)).map(|it| it.beyond)
}

/// Returns whether a higher limit on its trials may let a sweep grow.
pub(super) fn may_grow(state: &State, sweep: &Sweep, search: &Search) -> bool {
    search.grown_max.is_some()
        && (!sweep.phase.is_final() || next_values(state, sweep, search).is_some())
}

/// Returns the edges of a sweep that has ended, each with the way to search beyond it.
pub(super) fn remaining_edges(state: &State, sweep: &Sweep, search: &Search) -> Vec<SweepEdge> {
    if sweep.phase != SweepPhase::Ended {
        return Vec::new();
    }
    let when = when_changeable(state, &sweep.spec.name);
    let name = name_in_command(state, &sweep.spec.name);
    let describe = |Edge { key, side, beyond, has_won }: Edge| {
        let next = beyond[&key].clone();
        let finding = match side {
            _ if !has_won => format!("even the lowest `{key}` did not improve the model"),
            EdgeSide::Low => format!("the best `{key}` is at the low edge of the search"),
            EdgeSide::High => format!("the best `{key}` is at the high edge of the search"),
        };
        // A sweep that ended early cannot be extended.
        let remedy = if grows(search, &key) && sweep.note.is_none() {
            let trials = 3 * search.seeds.group_size();
            format!("`fleetune sweep extend {name} --trials {trials}` searches further{when}")
        } else if search.grid_size().is_some() && sweep.note.is_none() {
            format!("`fleetune sweep extend {name} --set {key}={next}` searches further{when}")
        } else {
            format!("extend `sweep.parameters.{key}` to {next} in a new sweep")
        };
        SweepEdge { message: format!("{finding}; {remedy}"), key, side, next }
    };
    edges(state, sweep, search).into_iter().map(describe).collect()
}

/// Returns a note on what `sweep_grow: true` does in a valid sweep, if it has that key.
#[must_use]
pub fn growth_hint(file: &RecipeKeys) -> Option<String> {
    if file.sweep_grow != Some(true) {
        return None;
    }
    let search = Search::of_keys(file).ok()?;
    let can_grow = |key: &String| {
        let listed = file.swept(key).and_then(SweepValues::choices);
        grows(&search, key) && listed.is_some_and(|it| it.len() >= VALUES_MIN)
    };
    let first = search.trials_max;
    let most = search.grown_max.filter(|_| search.keys().any(can_grow));
    Some(match most {
        Some(most) if most > first => format!(
            "the sweep begins with {first} trials, and grows to at most {most} while the lowest or highest value wins"
        ),
        Some(_) => "`sweep.max_trials` keeps the grid from growing".into(),
        None => format!(
            "`sweep_grow` has no effect: it needs a grid with {VALUES_MIN} or more values of a key \
             such as `learning_rate` or `weight_decay`"
        ),
    })
}
