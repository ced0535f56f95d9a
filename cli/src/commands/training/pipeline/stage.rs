//! Planned stages, and what later stages may do with their results.

use std::path::PathBuf;

use fleetune_shared::recipe::{FinetuningTask, Prompting, RecipeFile};
use fleetune_shared::{ArtifactKind, InputRole, InputSlot, StageSpec, StageWork};

use super::base::Base;
use super::file::refused;
use crate::Failure;
use crate::recipe::{AS_ADAPTER, WITH_TASK_REWARD};

/// Keys that decide the base or the kind of a result.
const BASE_KEYS: [&str; 4] = ["model_name_or_path", "add_tokens", "add_special_tokens", "use_peft"];

pub(super) struct PlannedStage {
    pub(super) spec: StageSpec,
    pub(super) result: StageResult,
}

/// Known properties of a result before its stage has run.
pub(super) struct StageResult {
    /// Model that it belongs to, or that it is.
    pub(super) base: Base,
    pub(super) kind: ArtifactKind,
    /// The way in which it is asked; for a sweep, that of the first trial.
    pub(super) prompting: Prompting,
    /// Folders with its files other than weights: several for a sweep, none if checks are skipped.
    pub(super) outlines: Vec<PathBuf>,
}

impl StageResult {
    /// Returns a folder that stands in for it.
    pub(super) fn folder(&self) -> PathBuf {
        self.outlines.first().unwrap_or(&self.base.model.path).clone()
    }
}

impl PlannedStage {
    fn recipe(&self) -> Option<&RecipeFile> {
        match &self.spec.work {
            StageWork::Job { spec } => spec.recipe().map(|recipe| recipe.file()),
            StageWork::Sweep { spec } => Some(&spec.recipe),
        }
    }

    /// Returns an error unless the base and the kind of its result are known now.
    pub(super) fn require_known_result(&self) -> Result<(), Failure> {
        let swept =
            BASE_KEYS.iter().find(|key| self.recipe().is_some_and(|it| it.swept(key).is_some()));
        swept.map_or(Ok(()), |key| {
            Err(refused(format!(
                "stage `{}` sweeps `{key}`, so no stage can use its result; run that sweep first",
                self.spec.name
            )))
        })
    }

    /// Returns an error unless the recipe `user` can take its result in this role.
    pub(super) fn require_role(&self, role: InputRole, user: &RecipeFile) -> Result<(), Failure> {
        let (key, expected) = match role {
            InputRole::Reward => return self.require_reward_model(),
            InputRole::Adapter => (InputSlot::Adapter.key(), ArtifactKind::Adapter),
            InputRole::Model | InputRole::Data => (InputSlot::Model.key(), ArtifactKind::Model),
        };
        let why = if self.result.kind != expected {
            "has the wrong kind of result; an adapter is continued by `init_adapter`, or becomes a \
             model by `merge`"
        } else if user.swept(key).is_some() {
            "gives all trials the result of a stage, so that key cannot be swept"
        } else {
            return Ok(());
        };
        Err(refused(format!("`{key}: {}` {why}", self.spec.result_name())))
    }

    fn require_reward_model(&self) -> Result<(), Failure> {
        let task = self.recipe().and_then(|it| it.task.filter(|_| it.swept("task").is_none()));
        let (why, hint) = match (self.result.kind, task) {
            (ArtifactKind::Adapter, Some(FinetuningTask::Reward)) => return Ok(()),
            (ArtifactKind::Model, _) => ("is a whole model, expected an adapter", AS_ADAPTER),
            _ => ("does not come from `task: reward`", WITH_TASK_REWARD),
        };
        Err(self.refused_as_reward_model(why).hint(hint))
    }

    pub(super) fn refused_as_reward_model(&self, why: &str) -> Failure {
        refused(format!("reward model `{}` {why}", self.spec.result_name()))
    }
}
