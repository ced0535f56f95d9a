//! The recipe of a sweep, made ready, and the trials that it stands for.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::{EvalStrategy, RecipeKeys, SweepValues};
use serde_json::{Value, json};

use super::check::check;
use super::{Search, SweepError, Trial, Values, trial};

/// Part of the rows that is held out if the recipe has no evaluation data.
const HELD_OUT: f64 = 0.05;

/// Prepares a recipe for a sweep whose trials are compared by their evaluations. Returns `true` if
/// rows had to be held out for them.
///
/// # Errors
/// [`SweepError`] for an invalid sweep, and for trials that cannot be compared.
pub fn prepare(file: &mut RecipeKeys) -> Result<bool, SweepError> {
    if !file.kind().can_be_swept() && file.sweep.is_some() {
        let task = json!(file.task);
        let found = format!("is set where `task` is {}", task.as_str().unwrap_or_default());
        return Err(SweepError::Setting {
            key: "parameters",
            found,
            expected: "a task that trains on a data set",
        });
    }
    let holds_out = !file.holds_out_rows() && file.eval_strategy != Some(EvalStrategy::No);
    if holds_out {
        file.test_split_size = Some(HELD_OUT);
    }
    check(file)?;
    // By default, each trial would be measured on as many answers as it trains on.
    file.num_generations_eval = file.num_generations_eval.or(largest_swept_group(file));
    Ok(holds_out)
}

fn largest_swept_group(file: &RecipeKeys) -> Option<u64> {
    match file.swept("num_generations")? {
        SweepValues::Range(range) => Some(range.max as u64),
        listed => listed.choices()?.iter().filter_map(Value::as_u64).max(),
    }
}

/// Returns the trials of a sweep, as far as they do not depend on results.
///
/// # Errors
/// [`SweepError`]; the first invalid trial is named with its values.
pub fn expand(file: &RecipeKeys) -> Result<Vec<Trial>, SweepError> {
    let search = Search::of_keys(file)?;
    let values = search.next_values(&[], search.trials_max);
    (0..).zip(values).map(|(number, values)| trial(file, number, values)).collect()
}

/// Returns the recipe with some values of its sweep, and otherwise those of the first trial.
///
/// # Errors
/// [`SweepError`] if the recipe is invalid with these values.
pub fn with_values(file: &RecipeKeys, values: &Values) -> Result<Recipe, SweepError> {
    let search = Search::of_keys(file)?;
    let mut all = search.values(0, &[], Vec::new).unwrap_or_default();
    all.extend(values.clone());
    trial(file, 0, all).map(|trial| trial.recipe)
}
