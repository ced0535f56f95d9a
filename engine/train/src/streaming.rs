//! Choice of the blocks that a run streams, and the loading of a model that answers with them.

use std::path::Path;
use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_estimate::streaming::{Streaming, StreamingLevel};
use fleetune_model::Model;
use fleetune_model::load::load_streamed_for_decoding;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ByteSize, Device, ModelSpec, Notice, Recipe};

use crate::locked_memory::{explain_refused_lock, require_host_memory};
use crate::{Observer, Result};

/// Returns the level of a prepared recipe under the memory `limit`. Says if its key has no effect.
pub(crate) fn level_of_run(
    spec: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    limit: Option<ByteSize>,
    observer: &mut dyn Observer,
) -> StreamingLevel {
    if let Some(note) = recipe.unused_streaming_note(spec, device) {
        observer.notice(Notice::note(note));
    }
    let levels = Streaming::of_run(spec, recipe, device).zip(limit);
    levels.map(|(levels, limit)| levels.within(limit)).unwrap_or_default()
}

/// Loads a model as [`Model::load_for_decoding`] does, with the streamed blocks of `level`.
///
/// # Errors
/// As that function; also if this machine cannot lock the memory.
pub fn load_for_answers(
    path: &Path,
    how: Option<Quantization>,
    ops: &Arc<dyn Backend>,
    level: &StreamingLevel,
) -> Result<Model> {
    require_host_memory(&level.host)?;
    load_streamed_for_decoding(path, how, ops, level.blocks)
        .map_err(|error| explain_refused_lock(error, &level.host))
}

/// Returns what to say before a model answers at `level`; `None` if it streams nothing.
#[must_use]
pub fn slow_answers_note(spec: &ModelSpec, level: &StreamingLevel) -> Option<String> {
    (level.blocks > 0).then(|| {
        format!(
            "layer_offloading: generation is slow, because the GPU cannot hold the model and each \
             token copies {}; it {}",
            level.host.layers,
            level.describe(spec.num_hidden_layers)
        )
    })
}
