//! Trials that are checked before a sweep is accepted.

use std::collections::BTreeSet;

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::{Key, Topic};
use fleetune_shared::{JobSpec, SweepSpec};
use serde_json::json;

use super::alike::check_spec;
use super::check::check;
use super::search::Search;
use super::{SweepError, Trial, Values, trial, trial_job};

/// Returns the trials of [`expand`](super::trials::expand), then one for each choice and each end of a
/// range that they lack, because a later trial may draw it.
///
/// # Errors
/// [`SweepError`]; the first invalid trial is named with its values.
pub fn trials_to_check(file: &RecipeKeys) -> Result<Vec<Trial>, SweepError> {
    build_all(&Search::of_keys(file)?, |number, values| trial(file, number, values.clone()))
}

/// Checks a submitted sweep, and visits the jobs of [`trials_to_check`], from the first trial's.
/// Omits those that differ from an earlier one only in keys that affect neither the preflight nor
/// the choice of a GPU.
///
/// # Errors
/// A message with the first invalid key or trial.
pub(crate) fn jobs_to_check(
    spec: &SweepSpec,
    mut visit: impl FnMut(JobSpec),
) -> Result<(), String> {
    let file = &spec.recipe;
    let search = check(file).and_then(|()| Search::of_keys(file));
    let search = search.map_err(|error| error.to_string())?;
    // With one set of files, the check of the recipe has decided.
    if spec.inputs.len() > 1 {
        check_spec(spec, &search).map_err(|error| error.to_string())?;
    }
    let affects = |key: &Key| key.affects_check() || key.topic() == Topic::Placement;
    let mut seen = BTreeSet::new();
    let visited = build_all(&search, |number, values| {
        let (recipe, inputs) = trial_job::fitted(spec, number, values).map_err(|why| {
            format!("trial {}: {why} (with {})", number + 1, super::listed(values))
        })?;
        let affecting = values.iter().filter(|it| Key::named(it.0).is_none_or(affects));
        if seen.insert(json!(affecting.collect::<Vec<_>>()).to_string()) {
            visit(trial_job::of_fitted(spec, values, recipe, inputs));
        }
        Ok(())
    });
    visited.map(drop)
}

/// Builds each trial to check from its number and values.
fn build_all<T, E>(
    search: &Search,
    mut build: impl FnMut(u64, &Values) -> Result<T, E>,
) -> Result<Vec<T>, E> {
    let known = search.next_values(&[], search.trials_max);
    let built = (0..).zip(&known).map(|(number, values)| build(number, values));
    let mut built = built.collect::<Result<Vec<T>, E>>()?;
    for mut candidates in search.missing_extremes(&known) {
        // An invalid recipe is no error here: the leader excludes such a trial before it has a job.
        let number = built.len() as u64;
        built.extend(candidates.find_map(|values| build(number, &values).ok()));
    }
    Ok(built)
}
