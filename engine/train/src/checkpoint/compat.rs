//! The released state of a checkpoint, whose recipe is a [`RecipeFile`].
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "compat")]

use std::path::Path;

use fleetune_shared::BlobHash;
use fleetune_shared::internal::RecipeKeys;
use fleetune_shared::recipe::RecipeFile;

use super::state::{self, StateOf};
use super::{Inputs, write_with};
use crate::{EngineError, Result};

/// Content of `state.json`.
pub type State = StateOf<RecipeFile>;

impl<R> StateOf<R> {
    fn with_recipe<T>(&self, recipe: T) -> StateOf<T> {
        let Self { format, step, steps_total, cursor, totals, best_metric, model, data, .. } =
            *self;
        StateOf {
            format,
            engine: self.engine.clone(),
            step,
            steps_total,
            cursor,
            totals,
            best_metric,
            unevaluated: self.unevaluated.clone(),
            recipe,
            model,
            data,
        }
    }
}

impl State {
    /// Returns the state of a run before its first step.
    #[must_use]
    pub fn new(recipe: &RecipeFile, steps_total: u64, model: BlobHash, data: BlobHash) -> Self {
        let state = state::State::new(&RecipeKeys::from_released(recipe), steps_total, model, data);
        state.with_recipe(state.recipe.to_released_lossy())
    }

    /// Reads the state of the verified checkpoint in `folder`.
    ///
    /// # Errors
    /// If it cannot be read, or its recipe has a key that [`RecipeFile`] lacks.
    pub fn read(folder: &Path) -> Result<Self> {
        let state = state::State::read(folder)?;
        let refused = |error| EngineError::input(format!("{}: {error}", folder.display()));
        Ok(state.with_recipe(state.recipe.to_released().map_err(refused)?))
    }

    /// Checks that the run `self` can continue from the state `earlier`, read from `folder`.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the first difference, with both values.
    pub fn check_resumable(&self, earlier: &Self, folder: &Path) -> Result<()> {
        self.with_all_keys().check_resumes(&earlier.with_all_keys(), folder, None)
    }

    fn with_all_keys(&self) -> state::State {
        self.with_recipe(RecipeKeys::from_released(&self.recipe))
    }
}

/// Writes a checkpoint into `out` and returns its folder name. `fill` writes the weights and the
/// optimizer state into the given folder.
///
/// # Errors
/// [`EngineError::io`], or the error of `fill`. Older checkpoints stay unchanged in both cases.
pub fn write(out: &Path, state: &State, fill: impl FnOnce(&Path) -> Result<()>) -> Result<String> {
    write_with(out, &state.with_all_keys(), &Inputs::default(), fill)
}
