//! Memory size of a base model in each storage form.
//!
//! The sizes match the engine's storage to the byte: its `quantize` decides which tensors are
//! quantised, and its `quant` defines the block sizes. Used by [`Estimate`](fleetune_shared::Estimate).

use std::sync::Arc;

use fleetune_shared::model_spec::graph::live::Graph;
use fleetune_shared::model_spec::packed::blocks::{PackedSizes, gguf_bytes};
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ModelSpec, Recipe, StoredWeights};

use crate::{BF16, F32};

/// Elements per 4-bit block.
const BLOCK: u64 = 64;
/// Blocks that share one second-level constant under double quantisation.
const BLOCKS: u64 = 256;
/// Elements of the experts of a layer that are converted at a time, unless one expert has more.
const EXPERT_ELEMENTS: u64 = 1 << 22;
/// Elements of a table that are converted at a time.
const TABLE_ELEMENTS: u64 = 1 << 24;
/// Rank that is allowed for an adapter of experts.
const EXPERT_RANK: usize = 8;

/// A base model with its graph.
pub(crate) struct Base<'a> {
    pub(crate) model: &'a ModelSpec,
    pub(crate) graph: Arc<Graph>,
}

impl<'a> Base<'a> {
    pub(crate) fn of(model: &'a ModelSpec) -> Self {
        Self { model, graph: Graph::shared(model) }
    }

    /// Iterates over the modules that have tensors of their own: all but a tied head.
    pub(crate) fn modules(&self) -> impl Iterator<Item = &ModuleSpec> {
        let is_tied = self.model.tie_word_embeddings;
        self.graph.modules.iter().filter(move |it| !is_tied || it.role != ModuleRole::Head)
    }

    /// Returns the bytes of the weights. A table that blocks read stays in its file unless the run `trains`
    /// it.
    pub(crate) fn weights(&self, how: Quantization, trains: impl Fn(&ModuleSpec) -> bool) -> u64 {
        if let (Quantization::AsStored { .. }, Some(bytes)) = (how, gguf_bytes(self.model)) {
            return bytes;
        }
        let biases = self.modules().map(|it| F32 * (it.parameters() - it.elements()));
        self.weight_of_each(how, trains).into_iter().chain(biases).sum()
    }

    /// Returns the bytes of each block that can stream from host memory.
    pub(crate) fn streamable(&self, how: Quantization) -> Vec<u64> {
        let each = self.weight_of_each(how, |_| false);
        let of_block = |block| self.graph.streamed_modules(block).map(|id| each[id]).sum();
        (0..self.graph.blocks.len()).map(of_block).collect()
    }

    /// Returns the bytes of the weight of each of [`Self::modules`], without its bias.
    fn weight_of_each(&self, how: Quantization, trains: impl Fn(&ModuleSpec) -> bool) -> Vec<u64> {
        let (stored, packed) = (self.model.stored, PackedSizes::of(self.model));
        let asks_for_floats = matches!(how, Quantization::Bfloat16 | Quantization::Float32);
        let float = if how.computes_in_bf16() { BF16 } else { F32 };
        let mut dense = self.model.dense_linears.clone();
        let mut is_dense = |module: &ModuleSpec| {
            let left = stored.and(dense.get_mut(module.leaf)).filter(|left| **left > 0);
            left.map(|left| *left -= 1).is_some()
        };
        let bytes = |module: &ModuleSpec| {
            let elements = module.elements();
            match (module.role, packed) {
                (ModuleRole::Table, _) if !trains(module) => 0,
                _ if module.shape.len() != 2 => F32 * elements,
                _ if asks_for_floats || !module.quantizes() => float * elements,
                (_, Some(packed)) => packed.bytes_of(module).unwrap_or(float * elements),
                _ if is_dense(module) => float * elements,
                _ => quantized(module, how, stored).unwrap_or(float * elements),
            }
        };
        self.modules().map(bytes).collect()
    }

    /// Returns the elements of the largest weight among the modules that `counts` accepts.
    pub(crate) fn largest(&self, counts: impl Fn(&ModuleSpec) -> bool) -> u64 {
        self.modules().filter(|it| counts(it)).map(ModuleSpec::elements).max().unwrap_or(0)
    }

    /// Returns the elements of the largest linear layer.
    pub(crate) fn largest_linear(&self) -> u64 {
        self.largest(|module| module.role == ModuleRole::Linear)
    }

    /// Returns the most elements that are f32 at a time while the modules that `counts` accepts are converted
    /// to another format.
    pub(crate) fn converted(&self, counts: impl Fn(&ModuleSpec) -> bool) -> u64 {
        let at_a_time = |module: &ModuleSpec| {
            module.elements().min(match module.role {
                ModuleRole::Experts(count) => EXPERT_ELEMENTS.max(module.elements() / count as u64),
                ModuleRole::Table => TABLE_ELEMENTS,
                _ => u64::MAX,
            })
        };
        self.modules().filter(|it| counts(it)).map(at_a_time).max().unwrap_or(0)
    }

    /// Returns the bytes allowed for an adapter, whose rank is not part of the job.
    pub(crate) fn adapter_allowance(&self) -> u64 {
        let pairs = |module: &ModuleSpec| match module.role {
            ModuleRole::Experts(count) => EXPERT_RANK * (module.shape[0] + count * module.shape[1]),
            _ => 0,
        };
        let model = self.model;
        // The key of a mixture's MLP may give the width of one expert.
        let width = match model.features.experts {
            Some(_) => model.intermediate_size.max(model.hidden_size),
            None => model.intermediate_size,
        };
        F32 * (4 * model.hidden_size * width + self.modules().map(pairs).sum::<usize>()) as u64
    }
}

/// Weights of the lowest blocks in host memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Streamed {
    /// Their bytes.
    pub(crate) bytes: u64,
    /// Bytes that the GPU needs less. It keeps a slot for the largest block, so one block saves nothing.
    pub(crate) saved: u64,
}

impl Streamed {
    /// `blocks` is a beginning of [`Base::streamable`].
    pub(crate) fn of(blocks: &[u64]) -> Self {
        let bytes = blocks.iter().sum();
        Self { bytes, saved: bytes - blocks.iter().max().unwrap_or(&0) }
    }

    /// Returns those of a run.
    pub(crate) fn in_run(base: &Base<'_>, recipe: &Recipe) -> Self {
        match recipe.streamed_blocks() {
            0 => Self::default(),
            blocks => Self::of(&base.streamable(recipe.quantization)[..blocks]),
        }
    }
}

/// Returns the bytes of a weight that can be quantised, or `None` if it stays a matrix of floats.
fn quantized(module: &ModuleSpec, how: Quantization, stored: Option<StoredWeights>) -> Option<u64> {
    let (elements, is_experts) = (module.elements(), matches!(module.role, ModuleRole::Experts(_)));
    match (how, stored) {
        (Quantization::Bfloat16 | Quantization::Float32, _) => None,
        // One byte of exponent for 32 codes.
        (_, Some(StoredWeights::Mxfp4)) if is_experts => Some(elements / 2 + elements / 32),
        // A configuration does not tell whether bitsandbytes quantised the experts.
        (Quantization::AsStored { .. }, _) if is_experts => None,
        (_, Some(StoredWeights::FourBit { double })) => Some(four_bits(elements, double)),
        (_, Some(StoredWeights::EightBit)) | (Quantization::EightBit { .. }, _) => {
            Some(elements + F32 * module.shape[0] as u64)
        }
        (Quantization::FourBit(four), _) => Some(four_bits(elements, four.double)),
        (Quantization::AsStored { .. }, _) => None,
    }
}

/// Returns the elements of the embedding table.
pub(crate) fn table(model: &ModelSpec) -> u64 {
    (model.vocab_size * model.hidden_size) as u64
}

/// Returns the size of one 4-bit weight in bytes, codes and constants.
fn four_bits(numbers: u64, double: bool) -> u64 {
    let blocks = numbers.div_ceil(BLOCK);
    let constants =
        if double { blocks + F32 * blocks.div_ceil(BLOCKS) + F32 } else { F32 * blocks };
    numbers.div_ceil(2) + constants
}

/// Returns whether matrix multiplications dequantise weights tile by tile.
pub(crate) fn dequantizes(model: &ModelSpec, how: Quantization) -> bool {
    match how {
        Quantization::Float32 => false,
        Quantization::AsStored { bfloat16 } => bfloat16 || model.stored.is_some(),
        Quantization::Bfloat16 | Quantization::FourBit(_) | Quantization::EightBit { .. } => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_that_a_checkpoint_skips_count_as_floats() {
        let bytes = |skipped: &str| {
            let config = format!(
                r#"{{"model_type": "llama", "hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 3,
                "num_attention_heads": 4, "vocab_size": 512, "max_position_embeddings": 64, "rms_norm_eps": 1e-5,
                "quantization_config": {{"load_in_4bit": true, "llm_int8_skip_modules": ["{skipped}"]}}}}"#
            );
            let model = ModelSpec::from_hf_config(&config).unwrap();
            Base::of(&model).weights(Quantization::AsStored { bfloat16: true }, |_| false)
        };
        // Three matrices take 16 bits a weight instead of 4.5.
        let more = 3 * 64 * 128 * 23 / 16;
        assert_eq!(bytes("model.layers.1.mlp"), bytes("lm_head") + more);
    }

    #[test]
    fn repacked_blocks_have_their_own_sizes_whatever_a_run_asks_for() {
        let config = r#"{"model_type": "llama", "hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 3,
            "num_attention_heads": 4, "vocab_size": 512, "max_position_embeddings": 64, "rms_norm_eps": 1e-5,
            "quantization_config": {"quant_method": "awq", "modules_to_not_convert": ["layers.2."]}}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let (base, block) = (Base::of(&model), 4 * 64 * 64 + 3 * 64 * 128);
        for how in
            [Quantization::AsStored { bfloat16: true }, Quantization::EightBit { bfloat16: true }]
        {
            assert_eq!(base.streamable(how), [block * 5 / 8, block * 5 / 8, block * BF16]);
        }
        assert_eq!(base.streamable(Quantization::Float32), [block * F32; 3]);
    }
}
