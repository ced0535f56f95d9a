//! What a [`ModelSpec`] says of weights in ggml's blocks.
//!
//! [`StoredWeights::Blocks`] has the bytes of all weights that [`ModelSpec::dense_linears`] does not set
//! apart as floats. A GGUF file sets none apart. A checkpoint of AWQ, GPTQ or compressed-tensors always
//! lists its embedding there, because only its linear layers and experts can be blocks.

use std::collections::BTreeMap;

use super::{IntegerScheme, PackedLayout};
use crate::model_spec::{ModelSpec, ModuleSpec, StoredWeights};

/// Weights in a block of either [`BlockFormat`].
pub const BLOCK_WEIGHTS: usize = 32;
/// Key of the embedding in [`ModelSpec::dense_linears`].
const EMBEDDING: &str = "embed_tokens";

/// Format of ggml that holds 4-bit integers. Q4_1 can hold all that Q4_0 can.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockFormat {
    /// Blocks with a scale, at 4.5 bits per weight.
    Q4_0,
    /// Blocks with a scale and a minimum, at 5 bits per weight.
    Q4_1,
}

impl BlockFormat {
    /// Returns the smallest format for a weight `[out, in]`; `None` if only floats can hold it.
    #[must_use]
    pub fn of(
        scheme: IntegerScheme,
        layout: PackedLayout,
        [rows, width]: [usize; 2],
    ) -> Option<Self> {
        // AWQ and GPTQ pack the zero points of eight outputs into a word.
        let has_rows = layout == PackedLayout::CompressedTensors || rows.is_multiple_of(8);
        let fills_blocks =
            scheme.group.into_iter().chain([width]).all(|it| it.is_multiple_of(BLOCK_WEIGHTS));
        (scheme.bits == 4 && !scheme.is_permuted && has_rows && fills_blocks)
            .then_some(if scheme.symmetric { Self::Q4_0 } else { Self::Q4_1 })
    }

    fn block_bytes(self) -> u64 {
        match self {
            Self::Q4_0 => 18,
            Self::Q4_1 => 20,
        }
    }
}

/// Returns whether the model is a checkpoint of AWQ, GPTQ or compressed-tensors, also one in FP8.
#[must_use]
pub fn is_packed_checkpoint(model: &ModelSpec) -> bool {
    model.dense_linears.contains_key(EMBEDDING)
}

/// Returns whether the model's linear layers or experts are repacked 4-bit integers.
#[must_use]
pub fn has_packed_weights(model: &ModelSpec) -> bool {
    matches!(model.stored, Some(StoredWeights::Blocks { .. })) && is_packed_checkpoint(model)
}

/// Returns the bytes of all weights of a GGUF file that has blocks; `None` for any other model.
#[must_use]
pub fn gguf_bytes(model: &ModelSpec) -> Option<u64> {
    match model.stored {
        Some(StoredWeights::Blocks { bytes }) if !is_packed_checkpoint(model) => Some(bytes),
        _ => None,
    }
}

/// Returns the model of a merge or a full fine-tuning of `model`, whose weights are floats.
#[must_use]
pub fn dequantized_model(mut model: ModelSpec) -> ModelSpec {
    if is_packed_checkpoint(&model) {
        model.dense_linears.clear();
    }
    ModelSpec { stored: None, ..model }
}

/// Returns `model` as a packed checkpoint. `formats` has the format of each module that
/// [quantises](ModuleSpec::quantizes), or `None` for floats.
#[must_use]
pub fn with_blocks(model: ModelSpec, formats: &[Option<BlockFormat>]) -> ModelSpec {
    let modules = Vec::from_iter(model.modules().into_iter().filter(ModuleSpec::quantizes));
    let (mut bytes, mut by_path) = (0_u64, BTreeMap::<_, Vec<_>>::new());
    for (module, format) in modules.iter().zip(formats) {
        let size = format.map_or(0, BlockFormat::block_bytes);
        bytes = bytes.saturating_add(module.elements() / BLOCK_WEIGHTS as u64 * size);
        by_path.entry(path_in_block(&module.name)).or_default().push((module, format.is_none()));
    }
    let mut dense_linears = BTreeMap::from([(EMBEDDING.to_owned(), 1)]);
    for (path, modules) in by_path.into_iter().filter(|_| bytes > 0) {
        let floats = Vec::from_iter(modules.iter().filter(|it| it.1).map(|it| it.0.name.clone()));
        if floats.len() == modules.len() {
            dense_linears.insert(path.to_owned(), floats.len());
        } else {
            dense_linears.extend(floats.into_iter().map(|name| (name, 1)));
        }
    }
    let stored = (bytes > 0).then_some(StoredWeights::Blocks { bytes });
    ModelSpec { stored, dense_linears, ..model }
}

/// Returns a module's name without its block, such as `self_attn.q_proj`.
fn path_in_block(name: &str) -> &str {
    let rest = name.strip_prefix("model.layers.").and_then(|rest| rest.split_once('.'));
    rest.map_or(name, |(_, path)| path)
}

/// Sizes of the repacked weights of a model.
#[derive(Clone, Copy, Debug)]
pub struct PackedSizes<'a> {
    model: &'a ModelSpec,
    /// Size of all blocks.
    bytes: u64,
    /// Weights in all blocks.
    elements: u128,
}

impl<'a> PackedSizes<'a> {
    /// Returns `None` unless the model [has repacked weights](has_packed_weights).
    #[must_use]
    pub fn of(model: &'a ModelSpec) -> Option<Self> {
        let Some(StoredWeights::Blocks { bytes }) = model.stored else { return None };
        is_packed_checkpoint(model).then(|| {
            let graph = model.live_graph();
            let packed = graph.modules.iter().filter(|module| is_packed(model, module));
            Self { model, bytes, elements: packed.map(|it| u128::from(it.elements())).sum() }
        })
    }

    /// Returns the bytes of the weight of `module`, or `None` for floats. If the model has both formats,
    /// the result is the module's share of their total.
    #[must_use]
    pub fn bytes_of(&self, module: &ModuleSpec) -> Option<u64> {
        let share = u128::from(self.bytes) * u128::from(module.elements());
        is_packed(self.model, module).then(|| share.div_ceil(self.elements.max(1)) as u64)
    }
}

fn is_packed(model: &ModelSpec, module: &ModuleSpec) -> bool {
    let is_listed = |name: &str| model.dense_linears.contains_key(name);
    module.quantizes() && !is_listed(&module.name) && !is_listed(path_in_block(&module.name))
}
