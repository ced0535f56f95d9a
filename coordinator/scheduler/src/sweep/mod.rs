//! Hyperparameter sweeps: which trials begin, and which ones continue.
//!
//! ```text
//!   recipe with `sweep` ─▶ Search ─▶ values of a trial ─▶ recipe of a trial
//!   State (results so far) ─▶ decide ─▶ commands: begin, promote, end     proposed by the leader
//!                   uses tpe (values near the best), growth (values beyond a grid)
//!                   and halving (trials that continue)
//! ```
//!
//! All of them are pure functions. Random numbers depend only on the sweep's seed, the trial and the
//! purpose.

mod alike;
pub mod check;
pub mod control;
pub(crate) mod coverage;
mod decide;
pub mod details;
mod edge;
pub mod effect;
pub(crate) mod ending;
pub mod extension;
pub mod growth;
pub mod halving;
mod hints;
pub mod importance;
mod length;
pub mod length_keys;
pub(crate) mod limits;
mod normal;
mod population;
pub mod progress;
pub mod pruning;
pub mod random;
mod ranks;
mod rungs;
mod search;
mod seeds;
pub mod space;
pub mod stopped;
mod stratified;
pub(crate) mod takeover;
#[cfg(test)]
mod tests;
mod tied_keys;
pub mod to_check;
pub mod tpe;
mod trial_job;
pub mod trials;
mod unlike_rows;
pub(crate) mod upcoming;
pub mod view;

use std::collections::BTreeMap;

use fleetune_shared::Recipe;
use fleetune_shared::recipe::secrets::public_text;
use fleetune_shared::recipe::{RecipeError, RecipeKeys, SweepFile, SweepStrategy, SweepValues};
use serde_json::Value;
use thiserror::Error;

pub(crate) use check::why_unranked;
pub use decide::decide;
pub(crate) use decide::startable_trials;
pub use effect::{effective_values, idle_warning};
pub use extension::check_extension;
pub use search::Search;
pub(crate) use to_check::jobs_to_check;

pub use crate::state::Values;

/// Maximum number of trials.
pub const TRIALS_MAX: usize = 1_000;

/// One recipe of a sweep.
#[derive(Clone, Debug, PartialEq)]
pub struct Trial {
    /// Recipe to train.
    pub recipe: Recipe,
    /// Keys set by the sweep, with their values.
    pub keys: BTreeMap<String, String>,
    /// The same as JSON values.
    pub values: Values,
}

/// Reason why a sweep was refused.
#[derive(Debug, Error, PartialEq)]
pub enum SweepError {
    /// The recipe has no sweep.
    #[error(
        "recipe: `sweep` is missing, expected `sweep: {{parameters: {{learning_rate: [1e-4, 2e-4]}}}}`"
    )]
    Missing,
    /// A key has invalid values, or a range is used in a grid.
    #[error("recipe: sweep key `{key}` {found}, expected {expected}")]
    Values {
        /// Name of the key.
        key: String,
        /// Description of the invalid values.
        found: String,
        /// Description of valid values.
        expected: &'static str,
    },
    /// A setting of the sweep is invalid.
    #[error("recipe: `sweep.{key}` {found}, expected {expected}")]
    Setting {
        /// Name of the setting.
        key: &'static str,
        /// Description of the invalid value.
        found: String,
        /// Description of valid values.
        expected: &'static str,
    },
    /// The number of trials is 0 or above [`TRIALS_MAX`].
    #[error(
        "recipe: the sweep has {0} trials, expected 1 to {TRIALS_MAX}; take fewer values, or `strategy: random` with `max_trials`"
    )]
    TooMany(u128),
    /// The trials would not measure the same thing.
    #[error(
        "recipe: sweep key `{key}` changes what `{metric}` measures, so its trials cannot be ranked by it; {remedy}"
    )]
    Incomparable {
        /// Name of the key.
        key: String,
        /// Metric that ranks the trials.
        metric: String,
        /// Changes that make the values comparable.
        remedy: String,
    },
    /// A sweep of a task with rewards has no evaluations.
    #[error(
        "recipe: a sweep with `rewards` is ranked by the reward on validation prompts, because its training loss says nothing; {0}"
    )]
    NoHeldOutReward(&'static str),
    /// The trials do not measure the metric.
    #[error("recipe: `{key}` is {found:?}, expected `{}`, which this `task` measures; accuracy and exact match need `eval_tasks`", measured.join("` or `"))]
    Metric {
        /// Key that names the metric.
        key: &'static str,
        /// Name of the metric.
        found: String,
        /// Metrics that all trials measure.
        measured: Vec<&'static str>,
    },
    /// A key of the recipe, or a value that the sweep lists, is invalid.
    #[error(transparent)]
    Recipe(#[from] RecipeError),
    /// The recipe of a trial is invalid.
    #[error("recipe: sweep trial {trial} ({keys}): {source}")]
    Trial {
        /// Number of the trial, from 1.
        trial: u64,
        /// Keys set by the sweep, with their values.
        keys: String,
        /// Error of the recipe.
        source: RecipeError,
    },
}

impl SweepError {
    fn setting(key: &'static str, found: String, expected: &'static str) -> Self {
        Self::Setting { key, found, expected }
    }
}

/// Returns a trial. `number` counts from 0.
fn trial(file: &RecipeKeys, number: u64, values: Values) -> Result<Trial, SweepError> {
    let keys = display_values(&values);
    let recipe = recipe(file, number, &values).map_err(|source| SweepError::Trial {
        trial: number + 1,
        keys: listed(&values),
        source,
    })?;
    Ok(Trial { recipe, keys, values })
}

fn recipe(file: &RecipeKeys, number: u64, values: &Values) -> Result<Recipe, RecipeError> {
    let sweep = file.sweep.as_ref();
    let name = job_name(file.name.as_deref().unwrap_or("sweep"), &(number + 1).to_string());
    let is_population = |sweep: &&SweepFile| sweep.strategy == Some(SweepStrategy::Pbt);
    // Tells the trainer which keys may change when the trial resumes.
    let for_trainer = |sweep: &SweepFile| {
        // No trainer needs `stratified`.
        let mut sweep = SweepFile { stratified: None, ..sweep.clone() };
        for (key, _) in file.sweep_tied_keys.iter().flatten() {
            let own = SweepValues::Choice(Vec::from_iter(values.get(key).cloned()));
            sweep.parameters.insert(key.clone(), own);
        }
        sweep
    };
    let base = RecipeKeys {
        sweep: sweep.filter(is_population).map(for_trainer),
        name: Some(name),
        ..file.for_trials()
    };
    overlay(&base, values)?.try_into()
}

/// Returns the name of a job of a sweep, cut to the length that recipes allow.
#[must_use]
pub fn job_name(sweep: &str, suffix: &str) -> String {
    let start: String = sweep.chars().take(99_usize.saturating_sub(suffix.len())).collect();
    format!("{start}-{suffix}")
}

/// Returns a recipe with some keys replaced.
fn overlay(base: &RecipeKeys, values: &Values) -> Result<RecipeKeys, RecipeError> {
    let mut value = serde_json::to_value(base).map_err(|e| RecipeError::Type(e.to_string()))?;
    if let Value::Object(map) = &mut value {
        map.extend(values.iter().map(|(k, v)| (k.clone(), v.clone())));
    }
    RecipeKeys::from_value(value)
}

/// Returns values as they are shown to users.
pub(crate) fn display_values(values: &Values) -> BTreeMap<String, String> {
    let plain = |value: &Value| match value.as_str() {
        // Agents and clients refuse a job whose `sweep_keys` have line ends.
        Some(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => value.to_string(),
    };
    values.iter().map(|(key, value)| (key.clone(), plain(value))).collect()
}

/// Returns values as `key=value, key=value`, without their secrets.
fn listed(values: &Values) -> String {
    let pair = |(key, value): (String, String)| format!("{key}={}", public_text(&key, &value));
    let pairs = display_values(values).into_iter().map(pair);
    pairs.collect::<Vec<_>>().join(", ")
}
