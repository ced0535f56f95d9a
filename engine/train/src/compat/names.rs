//! Functions under their names and types of earlier releases.
#![allow(clippy::disallowed_types, reason = "compat")]

use std::path::Path;

use fleetune_shared::recipe::{Evaluation, RecipeFile};

use crate::checkpoint::{BestMetric, State};
use crate::{EngineError, Result, resume};

#[doc(hidden)]
impl BestMetric {
    pub fn hear(&mut self, settings: &Evaluation, step: u64, value: f64) -> bool {
        self.record(settings, step, value)
    }

    pub fn gives_up(&self, settings: &Evaluation) -> bool {
        self.should_stop_early(settings)
    }
}

#[doc(hidden)]
impl State {
    pub fn continues(&self, earlier: &Self, folder: &Path) -> Result<()> {
        self.check_resumable(earlier, folder)
    }
}

/// Returns the recipe with which a run began, if `from` is a checkpoint or holds one.
///
/// # Errors
/// If the checkpoint cannot be read, or its recipe has a key that [`RecipeFile`] lacks.
pub fn resumed_recipe(from: Option<&Path>) -> Result<Option<RecipeFile>> {
    let recipe = resume::begun_run(from)?.map(|begun| begun.recipe.to_released());
    recipe.transpose().map_err(|error| EngineError::input(error.to_string()))
}
