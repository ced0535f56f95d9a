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
/// Bytes of the KV cache, and of the recurrent states, that an evaluation spends on a batch of answers.
const BATCH_BYTES_MAX: u64 = 1 << 29;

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

/// Estimates an evaluation with a whole batch of answers.
pub(crate) fn estimate_eval(model: &ModelSpec, eval: &EvalSpec, device: Device) -> Estimate {
    let storage = eval.storage(model, device);
    let tokens = eval.task_tokens.unwrap_or(TASK_TOKENS).saturating_add(eval.max_new_tokens);
    let limits = evaluation_limits(model, storage, device, tokens as usize, None);
    evaluation(model, storage, device, &limits)
}

/// Returns the decoder's limits for tasks of up to `tokens` tokens with their answers. The batch
/// shrinks, down to one answer, until the evaluation's estimate is within `memory`.
#[must_use]
pub fn evaluation_limits(
    model: &ModelSpec,
    storage: Option<Quantization>,
    device: Device,
    tokens: usize,
    memory: Option<ByteSize>,
) -> DecodeLimits {
    let server = DecodeLimits::for_serving(model, device);
    let context_tokens = tokens.min(model.max_position_embeddings).max(1);
    let fitting = |bytes: u64| (BATCH_BYTES_MAX / bytes.max(1)).max(1) as usize;
    let how = storage.unwrap_or(Quantization::Float32);
    let blocks = fitting(serving::caches(&Base::of(model), how, 1, device).sum());
    let cache_tokens_max = server.cache_tokens.min(blocks * KV_BLOCK_TOKENS);
    let mut sequences = server.sequences.min(fitting(model.state_bytes()));
    loop {
        let all = sequences.saturating_mul(context_tokens.next_multiple_of(KV_BLOCK_TOKENS));
        let limits = DecodeLimits {
            context_tokens,
            cache_tokens: all.min(cache_tokens_max).max(context_tokens),
            batch_tokens: all.min(server.batch_tokens),
            sequences,
        };
        let fits = |memory| evaluation(model, storage, device, &limits).total() <= memory;
        if sequences == 1 || memory.is_none_or(fits) {
            return limits;
        }
        sequences /= 2;
    }
}

/// Estimates an evaluation, which generates all answers and then scores one row at a time.
fn evaluation(
    model: &ModelSpec,
    storage: Option<Quantization>,
    device: Device,
    limits: &DecodeLimits,
) -> Estimate {
    let how = storage.unwrap_or(Quantization::Float32);
    let number = if how.computes_in_bf16() { BF16 } else { F32 };
    let (base, tokens) = (Base::of(model), limits.context_tokens as u64);
    let scoring = serving::pass_bytes(&Pass::frozen(&base.graph, device, number, tokens));
    let decoder = serving::decoder(&base, how, limits, device);
    // The cache grows on demand, and one layer at a time then exists twice.
    let growth = serving::caches(&base, how, limits.cache_blocks() as u64, device).max();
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
        activations: ByteSize(scoring.max(decoder.activations.0 + growth.unwrap_or(0))),
        logits: ByteSize(rows * model.vocab_size as u64 * F32).max(decoder.logits),
        workspace: ByteSize(weight),
        runtime: runtime_bytes(device),
        ..Estimate::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_batch_of_an_evaluation_shrinks_to_its_memory() {
        for (name, device) in [("qwen3.5-4b", Device::Cuda), ("gemma-4-e4b", Device::Cpu)] {
            let model = ModelSpec::from_hf_config(&crate::known_config(name).unwrap()).unwrap();
            let eval = EvalSpec { max_new_tokens: 64, task_tokens: Some(64), ..Default::default() };
            let storage = eval.storage(&model, device);
            let whole = estimate_eval(&model, &eval, device).total().0;
            let within =
                |bytes| evaluation_limits(&model, storage, device, 128, Some(ByteSize(bytes)));
            assert_eq!(within(whole), within(u64::MAX));
            assert!((2..within(whole).sequences).contains(&within(whole - 1).sequences), "{name}");
            assert_eq!((within(0).sequences, within(0).cache_tokens), (1, 128));
        }
    }
}
