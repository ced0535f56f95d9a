//! Advice to set `layer_offloading`, for which the closed [`Change`](super::Change) has no variant.

use fleetune_shared::{ByteSize, Device, ModelSpec, Recipe};

use crate::streaming::{Streaming, StreamingLevel};

/// Returns [`streaming_advice`] for a run that has this `memory` to itself.
#[must_use]
pub fn streaming_advice_within(
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    memory: ByteSize,
) -> Option<String> {
    let levels = Streaming::of_run(model, &recipe.clone().with_layer_offloading(), device)?;
    streaming_advice(
        model,
        recipe,
        Some(levels.within(memory)).filter(|level| level.need <= memory)?,
    )
}

/// Returns a sentence about the key if a recipe leaves it open, and would fit at a `level` that streams blocks.
#[must_use]
pub fn streaming_advice(
    model: &ModelSpec,
    recipe: &Recipe,
    level: StreamingLevel,
) -> Option<String> {
    (recipe.keys().layer_offloading.is_none() && level.blocks > 0).then(|| {
        let how = level.describe(model.num_hidden_layers);
        format!("with `layer_offloading: true` it fits as it is: it {how}")
    })
}
