//! The kind of job that a recipe makes.

use super::{FinetuningTask, HasKeys, Recipe, RecipeKeys};
use crate::internal::{HasKind, JobKind};

impl HasKind for FinetuningTask {
    fn kind(&self) -> JobKind {
        match self {
            Self::Sft | Self::Reward => JobKind::Train,
            Self::Dpo | Self::Kto | Self::Orpo | Self::Cpo | Self::Simpo => JobKind::Train,
            Self::Grpo | Self::Rloo | Self::OnlineDpo | Self::Ppo => JobKind::Train,
            Self::Generate => JobKind::Generate,
            Self::Loop => JobKind::Loop,
        }
    }
}

impl HasKind for RecipeKeys {
    fn kind(&self) -> JobKind {
        self.task.unwrap_or_default().kind()
    }
}

impl HasKind for Recipe {
    fn kind(&self) -> JobKind {
        self.keys().kind()
    }
}
