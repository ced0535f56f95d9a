//! Weights with which a script starts a loop.

use serde::{Deserialize, Serialize};

use crate::model_spec::HEAD_MODULE;
use crate::recipe::TargetModules;
use crate::{ModelSpec, SavedPath};

/// First weights of a loop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoopStart {
    /// A new adapter.
    Base {
        /// Base model, as `model_name_or_path` takes it.
        model: String,
        /// Shape of the adapter.
        lora: LoopLora,
    },
    /// A named checkpoint, with the base and the settings of its job.
    Saved {
        /// The checkpoint.
        path: SavedPath,
        /// Whether Adam's moments and the count of steps continue.
        with_optimizer: bool,
    },
}

/// New adapter that a script asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoopLora {
    /// Rank of all adapted layers.
    pub rank: u64,
    /// Seed of the initial weights; `None` for the default of recipes.
    pub seed: Option<u64>,
    /// Whether it adapts attention and the other mixers.
    pub attention: bool,
    /// Whether it adapts the feed-forward layers.
    pub mlp: bool,
    /// Whether it adapts the head.
    pub head: bool,
}

impl LoopLora {
    /// Returns its `target_modules` on a model.
    #[must_use]
    pub fn targets(self, model: &ModelSpec) -> TargetModules {
        let (mlp, attention) = model.feed_forward_and_mixer_targets();
        let parts =
            [(self.attention, attention), (self.mlp, mlp), (self.head, vec![HEAD_MODULE.into()])];
        let adapted = parts.into_iter().filter(|(is_adapted, _)| *is_adapted);
        TargetModules::Names(adapted.flat_map(|(_, names)| names).collect())
    }
}
