//! Rules of `layer_offloading`, which the engine, the estimates and the scheduler share.

use fleetune_basics::Device;

use super::{Method, Quantization, Recipe};
use crate::ModelSpec;
use crate::model_spec::packed::blocks::gguf_bytes;

impl Recipe {
    /// Returns whether the recipe has the key, and a run of it on `device` can use that.
    pub fn may_stream(&self, model: &ModelSpec, device: Device) -> bool {
        self.keys().layer_offloading == Some(true) && obstacle(self, model, device).is_none()
    }

    /// Returns a sentence if the recipe has the key, and such a run cannot use it.
    pub fn unused_streaming_note(&self, model: &ModelSpec, device: Device) -> Option<String> {
        let place =
            self.keys().layer_offloading.filter(|it| *it).and(obstacle(self, model, device));
        Some(format!("`layer_offloading` has no effect {}", place?))
    }

    /// Returns the recipe with the key.
    #[must_use]
    pub fn with_layer_offloading(mut self) -> Self {
        self.keys.layer_offloading = Some(true);
        self
    }

    /// Returns the number of blocks, from the lowest, that estimates of this recipe count in host memory.
    pub fn streamed_blocks(&self) -> usize {
        self.streamed_blocks
    }

    /// Returns the recipe as a memory plan sizes it. The number is not stored with its keys.
    #[must_use]
    pub fn with_streamed_blocks(self, streamed_blocks: usize) -> Self {
        Self { streamed_blocks, ..self }
    }
}

fn obstacle(recipe: &Recipe, model: &ModelSpec, device: Device) -> Option<&'static str> {
    let keeps_blocks =
        gguf_bytes(model).is_some() && matches!(recipe.quantization, Quantization::AsStored { .. });
    let kind = recipe.kind();
    Some(match &recipe.method {
        _ if device == Device::Cpu => "on the CPU",
        _ if keeps_blocks => "on the blocks of a GGUF file",
        _ if kind.makes_rows() => return None,
        _ if kind.is_scripted() || recipe.objective.online().is_some() => {
            "in online RL and in loops, where each generated token would copy the blocks"
        }
        Method::Full | Method::Freeze(_) => "without an adapter, since only frozen blocks stream",
        Method::Lora(lora) if lora.init.changes_base() => {
            "with PiSSA and OLoRA, which change the base"
        }
        Method::Lora(_) | Method::Ia3(_) => return None,
    })
}
