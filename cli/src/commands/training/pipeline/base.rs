//! Base models of stages.

use fleetune_model::{ModelFingerprint, has_weights};
use fleetune_shared::{InputRole, ModelSpec, StageNeed};

use crate::Failure;
use crate::recipe::{InputFile, ModelSource, ResolvedRecipe};

/// Base model of a stage.
#[derive(Clone)]
pub(super) struct Base {
    /// Name in the stage's recipe.
    pub(super) name: String,
    /// Its local path has at least the configuration.
    pub(super) model: ModelSource,
    pub(super) spec: ModelSpec,
    /// Stage whose result it is; `None` if its files are uploaded.
    pub(super) stage: Option<u32>,
}

impl Base {
    pub(super) fn of(recipe: &ResolvedRecipe, stage: Option<u32>) -> Self {
        Self {
            name: recipe.recipe.model.clone(),
            model: recipe.model.clone(),
            spec: recipe.spec.clone(),
            stage,
        }
    }

    /// Returns the need of a job that reads it, if a stage makes it.
    pub(super) fn need(&self) -> Option<StageNeed> {
        self.stage.map(|stage| StageNeed { stage, role: Some(InputRole::Model) })
    }

    /// Returns the files that such a job is submitted with.
    pub(super) fn files(&self) -> Result<Vec<InputFile>, Failure> {
        if self.stage.is_some() { Ok(Vec::new()) } else { InputFile::of_model(&self.model) }
    }

    /// Returns whether both are known to be different models. Of weights that are not on this
    /// machine, only the shapes are known.
    pub(super) fn differs_from(&self, other: &Self) -> Result<bool, Failure> {
        let (own, others) = (&self.model.path, &other.model.path);
        if self.stage.is_some() || other.stage.is_some() || own == others {
            return Ok(self.stage != other.stage);
        }
        if self.spec.parameters() != other.spec.parameters() {
            return Ok(true);
        }
        Ok(has_weights(own)?
            && has_weights(others)?
            && !ModelFingerprint::of(own)?.matches(&ModelFingerprint::of(others)?))
    }
}
