//! Memory of jobs that train nothing: merges and evaluations.

use fleetune_shared::recipe::Quantization;
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, EvalSpec, KV_BLOCK_TOKENS, MERGE_PROMPT_TOKENS,
    ModelSpec, logits_chunk_rows, runtime_bytes,
};

use crate::stored::{self, adapter_allowance, largest, table};
use crate::{F32, serving};

/// Tokens of a task if the evaluation does not tell them.
const TASK_TOKENS: u32 = 1024;
/// Blocks of the KV cache before it first doubles.
const BLOCKS_MIN: u64 = 4;

/// Estimates a merge. The CPU computes it, so it needs no memory of a GPU.
///
/// It holds one tensor in f32 and the change to it. To compare logits, it reads dense weights from
/// their files tile by tile, and holds quantised ones as they are stored.
#[must_use]
pub fn estimate_merge(model: &ModelSpec, device: Device) -> Estimate {
    if device == Device::Cuda {
        return Estimate::default();
    }
    let quantised = stored::weights(model, Quantization::AsStored { bfloat16: false });
    let tensor = F32 * table(model).max(largest(model));
    Estimate {
        weights: ByteSize(if model.stored.is_some() { quantised } else { 0 }),
        workspace: ByteSize(2 * tensor + adapter_allowance(model)),
        ..whole_model(model)
    }
}

/// Estimates work on the CPU that holds the whole model in f32.
#[must_use]
pub fn whole_model(model: &ModelSpec) -> Estimate {
    Estimate {
        weights: ByteSize(model.parameters() * F32),
        logits: ByteSize((2 * MERGE_PROMPT_TOKENS * model.vocab_size) as u64 * F32),
        workspace: ByteSize(adapter_allowance(model)),
        runtime: runtime_bytes(Device::Cpu),
        ..Estimate::default()
    }
}

/// Estimates an evaluation: one task at a time, with the keys and values of a generated answer.
pub(crate) fn estimate_eval(model: &ModelSpec, eval: &EvalSpec, device: Device) -> Estimate {
    let storage = eval.storage(model, device);
    let how = storage.unwrap_or(Quantization::Float32);
    let number = if how.computes_in_bf16() { 2 } else { F32 };
    let tokens =
        u64::from(eval.task_tokens.unwrap_or(TASK_TOKENS)) + u64::from(eval.max_new_tokens);
    let tokens = tokens.min(model.max_position_embeddings as u64);
    let [h, f, q, kv] =
        [model.hidden_size, model.intermediate_size, model.query_width(), model.key_value_width()]
            .map(|width| width as u64);
    // The forward pass of one block: residual streams, q, k, v, gate, up and their product.
    let block = tokens * (4 * h * F32 + (2 * h + 2 * q + 2 * kv + 3 * f) * number);
    // The cache doubles on demand up to the context, and one layer at a time then exists twice. It
    // stays while the next task is scored. A prompt is decoded in chunks.
    let blocks_of = |tokens: u64| tokens.div_ceil(KV_BLOCK_TOKENS as u64);
    let blocks = blocks_of(tokens).next_power_of_two().max(BLOCKS_MIN);
    let blocks = blocks.min(blocks_of(model.max_position_embeddings as u64));
    let cache = serving::cache(model, how, blocks, device);
    let chunk = tokens.min(DecodeLimits::for_serving(model, device).batch_tokens as u64);
    let decoding = serving::pass(model, chunk).max(cache / model.num_hidden_layers as u64);
    let rows = tokens.min(logits_chunk_rows(number == 2) as u64);
    // The CPU reads a tensor as f32 before it converts it. A GPU dequantises a whole weight, which
    // in a GGUF file may be the head.
    let weight = match (device, model.stored) {
        (Device::Cpu, _) if storage.is_none() => 0,
        (Device::Cpu, _) => F32 * table(model).max(largest(model)),
        (Device::Cuda, Some(_)) => number * table(model).max(largest(model)),
        (Device::Cuda, None) => number * largest(model),
    };
    Estimate {
        weights: ByteSize(stored::weights(model, how)),
        adapter: ByteSize(adapter_allowance(model)),
        activations: ByteSize(block.max(decoding) + cache),
        logits: ByteSize(rows * model.vocab_size as u64 * F32),
        workspace: ByteSize(weight),
        runtime: runtime_bytes(device),
        ..Estimate::default()
    }
}
