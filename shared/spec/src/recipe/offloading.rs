//! Rules of `activation_offloading`, which the engine, the estimates and the scheduler share.

use fleetune_basics::Device;

use super::{CheckpointingChoice, CheckpointingLevel, Recipe};
use crate::ModelSpec;
use crate::model_spec::packed::blocks::gguf_bytes;

impl Recipe {
    /// Returns whether a run on `device` keeps the inputs of recomputed blocks in host memory.
    #[must_use]
    pub fn offloads(&self, device: Device) -> bool {
        device == Device::Cuda && self.keys().activation_offloading == Some(true)
    }

    /// Returns whether it also keeps the embedding there: a frozen matrix of floats, of which a pass reads
    /// only one row for each token.
    #[must_use]
    pub fn offloads_embedding(&self, model: &ModelSpec, device: Device) -> bool {
        self.offloads(device)
            && self.method.makes_adapter()
            && !model.tie_word_embeddings
            && gguf_bytes(model).is_none()
    }

    /// Returns whether offloading is left to try on `device`: the recipe neither has nor forbids it.
    #[must_use]
    pub fn may_offload(&self, device: Device) -> bool {
        let file = self.keys();
        device == Device::Cuda && file.activation_offloading.is_none() && file.kind().trains()
    }

    /// Returns the recipe that `gradient_checkpointing: auto` falls back on if recomputing all blocks is not
    /// enough; `None` if it has no such level.
    #[must_use]
    pub fn offloaded_by_auto(&self, device: Device) -> Option<Self> {
        let is_auto = self.gradient_checkpointing == CheckpointingLevel::Auto;
        (is_auto && self.may_offload(device)).then(|| self.with_offloading(true))
    }

    /// Returns the recipe with this value of the key. It recomputes all blocks, unless it has `auto`.
    #[must_use]
    pub fn with_offloading(&self, offloads: bool) -> Self {
        let mut recipe = self.clone();
        recipe.keys.activation_offloading = Some(offloads);
        if self.gradient_checkpointing != CheckpointingLevel::Auto {
            recipe.gradient_checkpointing = CheckpointingLevel::Block;
            recipe.keys.gradient_checkpointing = Some(CheckpointingChoice::Switch(true));
        }
        recipe
    }
}
