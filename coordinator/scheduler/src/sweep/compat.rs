//! The released functions that take a [`RecipeFile`] or a [`SweepView`].
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "compat")]

use std::collections::BTreeMap;

use fleetune_shared::internal::RecipeKeys;
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::{Recipe, SweepView};

use super::{Search, SweepError, Trial, Values, effect, to_check, trials};

/// See [`super::check::check`].
pub fn check(file: &RecipeFile) -> Result<(), SweepError> {
    super::check::check(&RecipeKeys::from_released(file))
}

/// See [`trials::expand`].
pub fn expand(file: &RecipeFile) -> Result<Vec<Trial>, SweepError> {
    trials::expand(&RecipeKeys::from_released(file))
}

/// See [`effect::idle_keys`].
pub fn idle_keys(file: &RecipeFile) -> Vec<&'static str> {
    effect::idle_keys(&RecipeKeys::from_released(file))
}

/// See [`trials::prepare`].
pub fn prepare(file: &mut RecipeFile) -> Result<bool, SweepError> {
    let mut keys = RecipeKeys::from_released(file);
    let holds_out = trials::prepare(&mut keys);
    *file = keys.to_released()?;
    holds_out
}

/// See [`to_check::trials_to_check`].
pub fn trials_to_check(file: &RecipeFile) -> Result<Vec<Trial>, SweepError> {
    to_check::trials_to_check(&RecipeKeys::from_released(file))
}

/// See [`super::check::warnings`].
pub fn warnings(file: &RecipeFile) -> Vec<String> {
    super::check::warnings(&RecipeKeys::from_released(file))
}

/// See [`trials::with_values`].
pub fn with_values(file: &RecipeFile, values: &Values) -> Result<Recipe, SweepError> {
    trials::with_values(&RecipeKeys::from_released(file), values)
}

impl Search {
    /// Validates the `sweep` of a recipe, whose other keys may choose the metric.
    pub fn of_recipe(file: &RecipeFile) -> Result<Self, SweepError> {
        Self::of_keys(&RecipeKeys::from_released(file))
    }
}

/// Returns the values of the best trial, without those of the sweep's [`idle_keys`].
#[must_use]
pub fn best_values(sweep: &SweepView, idle: &[impl AsRef<str>]) -> BTreeMap<String, String> {
    sweep.best().map(|best| effect::effective_values(best, idle)).unwrap_or_default()
}
