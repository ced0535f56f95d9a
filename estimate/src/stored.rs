//! Memory size of a base model in each storage form.
//!
//! The sizes match the engine's storage to the byte: its `quantize` decides which tensors are
//! quantised, and its `quant` defines the block sizes. Used by [`Estimate`](fleetune_shared::Estimate).

use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ModelSpec, StoredWeights};

/// Elements per 4-bit block.
const BLOCK: u64 = 64;
/// Blocks that share one second-level constant under double quantisation.
const BLOCKS: u64 = 256;

const F32: u64 = 4;
const BF16: u64 = 2;

/// Returns the size of all weights of `model` in bytes.
pub(crate) fn weights(model: &ModelSpec, how: Quantization) -> u64 {
    let layers = model.num_hidden_layers as u64;
    let in_blocks =
        layers * model.linears().iter().map(|(_, out, inp)| (out * inp) as u64).sum::<u64>();
    let heads = if model.tie_word_embeddings { 1 } else { 2 };
    let tables = heads * table(model);
    let vectors = model.parameters() - in_blocks - tables;

    let float = if how.computes_in_bf16() { BF16 } else { F32 };
    // `size` returns the bytes of one quantised weight from its rows and elements.
    let quantised = |size: &dyn Fn(u64, u64) -> u64| -> u64 {
        let of_linear = |(name, out, inp): (&str, usize, usize)| {
            let dense = model.stored.and(model.dense_linears.get(name));
            let dense = dense.map_or(0, |blocks| layers.min(*blocks as u64));
            let elements = (out * inp) as u64;
            dense * float * elements + (layers - dense) * size(out as u64, elements)
        };
        model.linears().into_iter().map(of_linear).sum()
    };
    let four_bit = |double: bool| quantised(&|_, elements| four_bits(elements, double));
    let linears = match (how, model.stored) {
        (Quantization::Bfloat16 | Quantization::Float32, _)
        | (Quantization::AsStored { .. }, None) => float * in_blocks,
        (Quantization::AsStored { .. }, Some(StoredWeights::Blocks { bytes })) => return bytes,
        (_, Some(StoredWeights::FourBit { double })) => four_bit(double),
        (_, Some(StoredWeights::EightBit)) | (Quantization::EightBit { .. }, _) => {
            quantised(&|rows, elements| elements + F32 * rows)
        }
        (Quantization::FourBit(four), _) => four_bit(four.double),
    };
    linears + float * tables + F32 * vectors
}

/// Returns the elements of the embedding table.
pub(crate) fn table(model: &ModelSpec) -> u64 {
    (model.vocab_size * model.hidden_size) as u64
}

/// Returns the elements of a block's largest weight.
pub(crate) fn largest(model: &ModelSpec) -> u64 {
    model.linears().iter().map(|(_, out, inp)| out * inp).max().unwrap_or(0) as u64
}

/// Returns the bytes allowed for an adapter, whose rank is not part of the job.
pub(crate) fn adapter_allowance(model: &ModelSpec) -> u64 {
    4 * (model.hidden_size * model.intermediate_size) as u64 * F32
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
            weights(&model, Quantization::AsStored { bfloat16: true })
        };
        // Three matrices take 16 bits a weight instead of 4.5.
        let more = 3 * 64 * 128 * 23 / 16;
        assert_eq!(bytes("model.layers.1.mlp"), bytes("lm_head") + more);
    }
}
