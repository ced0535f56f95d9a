//! The released functions that take or return a [`RecipeFile`] or a [`Reward`].
#![allow(
    clippy::disallowed_fields,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "compat"
)]

use crate::internal::{self, RecipeKeys};
use crate::recipe::reward::Reward;
use crate::recipe::{RecipeError, RecipeFile};
use crate::{Derived, Input, JobSpec, ModelSpec, Recipe, StageSpec, StageWork};

/// See [`internal::derive`].
#[must_use]
pub fn derive(
    earlier: &RecipeFile,
    inputs: &[Input],
    new: &Recipe,
    is_named_anew: impl Fn(&str) -> bool,
) -> Derived {
    internal::derive(&RecipeKeys::from_released(earlier), inputs, new, is_named_anew)
}

/// See [`internal::stored_form`].
pub fn stored_form(
    written: RecipeFile,
    inputs: Vec<Input>,
) -> Result<(RecipeFile, Vec<Input>), RecipeError> {
    let (stored, inputs) = internal::stored_form(RecipeKeys::from_released(&written), inputs)?;
    Ok((stored.to_released()?, inputs))
}

/// See [`internal::written_recipe`].
#[must_use]
pub fn written_recipe(stored: &RecipeFile, inputs: &[Input]) -> RecipeFile {
    internal::written_recipe(&RecipeKeys::from_released(stored), inputs).to_released_lossy()
}

impl JobSpec {
    /// Returns the recipe's `rewards`, without the kinds that came after version 0.4.0; none for
    /// work that does not learn from rewards.
    #[must_use]
    pub fn rewards(&self) -> &[Reward] {
        let online = self.recipe().and_then(|recipe| recipe.objective.online());
        online.map_or(&[], |online| &online.rewards)
    }

    /// See [`internal::training_job`].
    pub fn training(
        written: RecipeFile,
        inputs: Vec<Input>,
        model: ModelSpec,
    ) -> Result<Self, RecipeError> {
        internal::training_job(RecipeKeys::from_released(&written), inputs, model)
    }
}

impl StageSpec {
    /// Returns its recipe, unless it merges or evaluates. That of a job is [`Recipe::file`].
    #[must_use]
    pub fn recipe(&self) -> Option<&RecipeFile> {
        match &self.work {
            StageWork::Job { spec } => spec.recipe().map(Recipe::file),
            StageWork::Sweep { spec } => Some(&spec.recipe),
        }
    }
}
