//! The kind of job that a recipe makes.

use super::{FinetuningTask, Recipe, RecipeKeys};
use crate::job_kind::JobKind;

impl FinetuningTask {
    /// Returns its kind.
    pub fn kind(&self) -> JobKind {
        match self {
            Self::Sft | Self::Reward => JobKind::Train,
            Self::Dpo | Self::Kto | Self::Orpo | Self::Cpo | Self::Simpo => JobKind::Train,
            Self::Grpo | Self::Rloo | Self::OnlineDpo | Self::Ppo => JobKind::Train,
            Self::Generate => JobKind::Generate,
            Self::Loop => JobKind::Loop,
        }
    }
}

impl RecipeKeys {
    /// Returns its kind.
    pub fn kind(&self) -> JobKind {
        self.task.unwrap_or_default().kind()
    }
}

impl Recipe {
    /// Returns its kind.
    pub fn kind(&self) -> JobKind {
        self.keys().kind()
    }
}
