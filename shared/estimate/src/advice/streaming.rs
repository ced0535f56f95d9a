//! Advice to set `layer_offloading`, for which the closed [`Change`](super::Change) has no variant.

use fleetune_shared::internal::{HasKeys, StreamsBlocks, owner_room};
use fleetune_shared::{ByteSize, Device, Gpu, GpuTier, ModelSpec, Recipe};

use crate::streaming::{Streaming, StreamingLevel};

/// Returns the level at which a prepared recipe runs on an empty GPU if it has the key; `None` if it fits
/// without that, or not even with it.
#[must_use]
pub fn level_to_fit(model: &ModelSpec, recipe: &Recipe, gpu: &Gpu) -> Option<StreamingLevel> {
    let levels = Streaming::of_run(model, &recipe.clone().with_layer_offloading(), gpu.device)?;
    let level = levels.on_gpu(gpu.usable(), owner_room(gpu));
    let fits = level.need <= gpu.usable() && gpu.tier() != GpuTier::Unusable;
    (fits && level != levels.resident()).then_some(level)
}

/// Returns a sentence about the key if a recipe leaves it open, and streamed blocks would make it fit.
#[must_use]
pub fn streaming_advice(model: &ModelSpec, recipe: &Recipe, gpu: &Gpu) -> Option<String> {
    advice(model, recipe, level_to_fit(model, recipe, gpu)?)
}

/// Returns the same for a run that has this `memory` to itself.
#[must_use]
pub fn streaming_advice_within(
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    memory: ByteSize,
) -> Option<String> {
    let levels = Streaming::of_run(model, &recipe.clone().with_layer_offloading(), device)?;
    advice(model, recipe, Some(levels.within(memory)).filter(|level| level.need <= memory)?)
}

fn advice(model: &ModelSpec, recipe: &Recipe, level: StreamingLevel) -> Option<String> {
    (recipe.keys().layer_offloading.is_none() && level.blocks > 0).then(|| {
        let how = level.describe(model.num_hidden_layers);
        format!("with `layer_offloading: true` it fits as it is: it {how}")
    })
}
