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
    let linears: Vec<u64> =
        model.linears().iter().map(|(_, out, inp)| (out * inp) as u64).collect();
    let layers = model.num_hidden_layers as u64;
    let in_blocks = layers * linears.iter().sum::<u64>();
    let heads = if model.tie_word_embeddings { 1 } else { 2 };
    let tables = heads * (model.vocab_size * model.hidden_size) as u64;
    let vectors = model.parameters() - in_blocks - tables;

    let plain = |in_blocks: u64, rest: u64| in_blocks + rest * tables + F32 * vectors;
    let four_bit =
        |double: bool| layers * linears.iter().map(|n| four_bits(*n, double)).sum::<u64>();
    let rows: u64 = model.linears().iter().map(|(_, out, _)| *out as u64).sum();
    let eight_bit = in_blocks + F32 * layers * rows;
    let rest = if how.computes_in_bf16() { BF16 } else { F32 };
    match (how, model.stored) {
        (Quantization::Bfloat16 | Quantization::Float32, _)
        | (Quantization::AsStored { .. }, None) => plain(rest * in_blocks, rest),
        (Quantization::AsStored { .. }, Some(StoredWeights::Blocks { bytes })) => bytes,
        (_, Some(StoredWeights::FourBit { double })) => plain(four_bit(double), rest),
        (_, Some(StoredWeights::EightBit)) | (Quantization::EightBit { .. }, _) => {
            plain(eight_bit, rest)
        }
        (Quantization::FourBit(four), _) => plain(four_bit(four.double), rest),
    }
}

/// Returns the elements of the embedding table.
pub(crate) fn table(model: &ModelSpec) -> u64 {
    (model.vocab_size * model.hidden_size) as u64
}

/// Returns the elements of a block's largest weight.
pub(crate) fn largest(model: &ModelSpec) -> u64 {
    model.linears().iter().map(|(_, out, inp)| out * inp).max().unwrap_or(0) as u64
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
