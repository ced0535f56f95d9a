//! Memory of jobs that train nothing: merges and evaluations.

use fleetune_shared::recipe::Quantization;
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, EvalSpec, KV_BLOCK_TOKENS, MERGE_PROMPT_TOKENS,
    ModelSpec, logits_chunk_rows, runtime_bytes,
};

use crate::stored::{Base, table};
use crate::walk::Pass;
use crate::{BF16, F32, serving};

/// Tokens of a task if the evaluation does not tell them.
const TASK_TOKENS: u32 = 1024;
/// Blocks of the KV cache before it first doubles.
const BLOCKS_MIN: u64 = 4;

/// Estimates a merge. The CPU computes it, so it needs no memory of a GPU.
///
/// It holds one tensor in f32, or one expert, and the change to it. To compare logits, it reads dense weights from
/// their files tile by tile, and holds quantised ones as they are stored.
#[must_use]
pub fn estimate_merge(model: &ModelSpec, device: Device) -> Estimate {
    if device == Device::Cuda {
        return Estimate::default();
    }
    let base = Base::of(model);
    let quantised = base.weights(Quantization::AsStored { bfloat16: false }, |_| false);
    let tensor = F32 * base.converted(|_| true);
    Estimate {
        weights: ByteSize(if model.stored.is_some() { quantised } else { 0 }),
        workspace: ByteSize(2 * tensor + base.adapter_allowance()),
        ..whole_model(model)
    }
}

/// Estimates work on the CPU that holds the whole model in f32.
#[must_use]
pub fn whole_model(model: &ModelSpec) -> Estimate {
    Estimate {
        weights: ByteSize(model.parameters() * F32),
        logits: ByteSize((2 * MERGE_PROMPT_TOKENS * model.vocab_size) as u64 * F32),
        workspace: ByteSize(Base::of(model).adapter_allowance()),
        runtime: runtime_bytes(Device::Cpu),
        ..Estimate::default()
    }
}

/// Estimates an evaluation: one task at a time, with the keys and values of a generated answer.
pub(crate) fn estimate_eval(model: &ModelSpec, eval: &EvalSpec, device: Device) -> Estimate {
    let storage = eval.storage(model, device);
    let how = storage.unwrap_or(Quantization::Float32);
    let number = if how.computes_in_bf16() { BF16 } else { F32 };
    let tokens =
        u64::from(eval.task_tokens.unwrap_or(TASK_TOKENS)) + u64::from(eval.max_new_tokens);
    let tokens = tokens.min(model.max_position_embeddings as u64);
    let base = Base::of(model);
    let scoring = serving::pass_bytes(&Pass::frozen(&base.graph, device, number, tokens));
    // The cache doubles on demand up to the context, and one layer at a time then exists twice. It
    // stays while the next task is scored. A prompt is decoded in chunks.
    let blocks_of = |tokens: u64| tokens.div_ceil(KV_BLOCK_TOKENS as u64);
    let blocks = blocks_of(tokens).next_power_of_two().max(BLOCKS_MIN);
    let blocks = blocks.min(blocks_of(model.max_position_embeddings as u64));
    let caches = || serving::caches(&base, how, blocks, device);
    let cache = caches().sum::<u64>() + model.state_bytes();
    let chunk = tokens.min(DecodeLimits::for_serving(model, device).batch_tokens as u64);
    let decoding = caches().fold(serving::decoding(&base, device, chunk, tokens), u64::max);
    let rows = tokens.min(logits_chunk_rows(number == BF16) as u64);
    // The CPU reads a tensor as f32 before it converts it. A GPU dequantises a whole weight, which
    // in a GGUF file may be the head.
    let weight = match (device, model.stored) {
        (Device::Cpu, _) if storage.is_none() => 0,
        (Device::Cpu, _) => F32 * base.converted(|_| true),
        (Device::Cuda, Some(_)) => number * table(model).max(base.largest_linear()),
        (Device::Cuda, None) => number * base.largest_linear(),
    };
    Estimate {
        weights: ByteSize(base.weights(how, |_| false)),
        adapter: ByteSize(base.adapter_allowance()),
        activations: ByteSize(scoring.max(decoding) + cache),
        logits: ByteSize(rows * model.vocab_size as u64 * F32),
        workspace: ByteSize(weight),
        runtime: runtime_bytes(device),
        ..Estimate::default()
    }
}
