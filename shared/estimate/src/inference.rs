//! Memory of jobs that train nothing: merges and evaluations.

use fleetune_shared::model_spec::packed::blocks::has_packed_weights;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, EvalSpec, JobSpec, KV_BLOCK_TOKENS,
    MERGE_PROMPT_TOKENS, ModelSpec, Work, logits_chunk_rows, runtime_bytes,
};

use crate::base_size::{Base, table};
use crate::decoder_sizes::{DecoderSizes, SEQUENCES_MAX, filling_pass, whole_cache};
use crate::walk::Pass;
use crate::{BF16, F32, serving};

/// Tokens of a task if the evaluation does not tell them.
const TASK_TOKENS: u32 = 1024;
/// Bytes of the KV cache, and of the recurrent states, in an evaluation's estimate.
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
fn whole_model(model: &ModelSpec) -> Estimate {
    Estimate {
        weights: ByteSize(model.parameters() * F32),
        logits: ByteSize((2 * MERGE_PROMPT_TOKENS * model.head_rows()) as u64 * F32),
        workspace: ByteSize(Base::of(model).adapter_allowance()),
        runtime: runtime_bytes(Device::Cpu),
        ..Estimate::default()
    }
}

/// An evaluation whose decoder is sized.
#[derive(Clone, Copy, Debug)]
pub struct EvalSizing<'a> {
    model: &'a ModelSpec,
    storage: Option<Quantization>,
    device: Device,
    sizes: DecoderSizes,
}

impl<'a> EvalSizing<'a> {
    /// Describes an evaluation with this many `answers`, and tasks of up to `tokens` with their answers.
    /// `quantization` is that of [`EvalSpec`].
    #[must_use]
    pub fn new(
        model: &'a ModelSpec,
        quantization: Option<Quantization>,
        device: Device,
        answers: usize,
        tokens: usize,
    ) -> Self {
        let storage = EvalSpec { quantization, ..EvalSpec::default() }.storage(model, device);
        let server = DecodeLimits::for_serving(model, device);
        let context_tokens = tokens.min(model.max_position_embeddings).max(1);
        let batch = |sequences: usize, cache_tokens_max: usize, batch_tokens_max: usize| {
            let sequences = sequences.min(answers.max(1));
            let all = sequences.saturating_mul(context_tokens.next_multiple_of(KV_BLOCK_TOKENS));
            DecodeLimits {
                context_tokens,
                cache_tokens: all.min(cache_tokens_max).max(context_tokens),
                batch_tokens: all.min(batch_tokens_max),
                sequences,
            }
        };
        let fitting = |bytes: u64| (BATCH_BYTES_MAX / bytes.max(1)).max(1) as usize;
        let how = storage.unwrap_or(Quantization::Float32);
        let blocks = fitting(serving::caches(&Base::of(model), how, 1, device).sum());
        let usual = batch(
            server.sequences.min(fitting(model.state_bytes())),
            server.cache_tokens.min(blocks * KV_BLOCK_TOKENS),
            server.batch_tokens,
        );
        let most = match device {
            Device::Cpu => usual,
            Device::Cuda => {
                let all = batch(SEQUENCES_MAX, usize::MAX, filling_pass(model));
                DecodeLimits { cache_tokens: whole_cache(all.sequences, context_tokens), ..all }
            }
        };
        let least = batch(1, context_tokens, server.batch_tokens);
        Self { model, storage, device, sizes: DecoderSizes { least, usual, most } }
    }

    pub(crate) fn of_job(model: &'a ModelSpec, eval: &EvalSpec, device: Device) -> Self {
        let tokens = eval.task_tokens.unwrap_or(TASK_TOKENS).saturating_add(eval.max_new_tokens);
        Self::new(model, eval.storage(model, device), device, usize::MAX, tokens as usize)
    }

    /// Returns the decoder's limits within `memory`; without it, those of the job's estimate.
    #[must_use]
    pub fn limits(&self, memory: Option<ByteSize>) -> DecodeLimits {
        let within = |memory| self.sizes.within(memory, |limits| self.with(limits).total());
        memory.map_or(self.sizes.usual, within)
    }

    /// Returns the largest amount of memory that the evaluation can use.
    #[must_use]
    pub fn useful(&self) -> ByteSize {
        self.sizes.useful(|limits| self.with(limits).total())
    }

    pub(crate) fn estimate(&self) -> Estimate {
        self.with(&self.sizes.usual)
    }

    fn with(&self, limits: &DecodeLimits) -> Estimate {
        evaluation(self.model, self.storage, self.device, limits)
    }
}

/// Returns an evaluation job with the estimates of a decoder for one answer at a time, and `None` for
/// other work. It still decodes more wherever it gets more memory.
#[must_use]
pub fn with_least_decoder(spec: &JobSpec) -> Option<JobSpec> {
    let Work::Eval(eval) = &spec.work else { return None };
    let mut spec = spec.clone();
    for (device, estimate) in &mut spec.estimates {
        let sizing = EvalSizing::of_job(&spec.model, eval, *device);
        // Neither depends on the decoder. The workspace has the tower, and the weights lack streamed blocks.
        let Estimate { workspace, weights, .. } = *estimate;
        *estimate = Estimate { workspace, weights, ..sizing.with(&sizing.sizes.least) };
    }
    Some(spec)
}

/// Estimates an evaluation, which generates all answers and then scores the rows.
pub(crate) fn evaluation(
    model: &ModelSpec,
    storage: Option<Quantization>,
    device: Device,
    limits: &DecodeLimits,
) -> Estimate {
    let as_stored = has_packed_weights(model).then_some(Quantization::AsStored { bfloat16: false });
    let how = storage.or(as_stored).unwrap_or(Quantization::Float32);
    let number = if how.computes_in_bf16() { BF16 } else { F32 };
    let (base, tokens) = (Base::of(model), limits.context_tokens as u64);
    // Short rows, and the choices of a question, share a pass.
    let pass = Pass::frozen(&base.graph, device, number, tokens);
    let scoring = serving::pass_bytes(&Pass { shares_prefixes: model.shares_prefixes(), ..pass });
    let decoder = serving::decoder(&base, how, limits, device);
    // On the CPU and on older agents the cache grows on demand, and one layer then exists twice.
    let growth = serving::caches(&base, how, limits.cache_blocks() as u64, device).max();
    let rows = tokens.min(logits_chunk_rows(number == BF16) as u64);
    // The CPU reads a tensor as f32 before it converts it. A GPU dequantises a whole weight, which
    // in a GGUF file may be the head.
    let weight = match (device, model.stored) {
        (Device::Cpu, _) if storage.or(as_stored).is_none() => 0,
        (Device::Cpu, _) => F32 * base.converted(|_| true),
        (Device::Cuda, Some(_)) if !has_packed_weights(model) => {
            number * table(model).max(base.largest_linear())
        }
        (Device::Cuda, _) => number * base.largest_linear(),
    };
    Estimate {
        weights: ByteSize(base.weights(how, |_| false)),
        adapter: ByteSize(base.adapter_allowance()),
        activations: ByteSize(scoring.max(decoder.activations.0 + growth.unwrap_or(0))),
        logits: ByteSize(rows * model.head_rows() as u64 * F32).max(decoder.logits),
        workspace: ByteSize(weight),
        runtime: runtime_bytes(device),
        ..Estimate::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evaluation_on_the_cpu_counts_packed_weights_as_they_are_stored() {
        let awq = r#"{"quantization_config": {"quant_method": "awq"},"#;
        let config = crate::known_config("llama-3.1-8b").unwrap().replacen('{', awq, 1);
        let model = ModelSpec::from_hf_config(&config).unwrap();
        let weights = EvalSizing::new(&model, None, Device::Cpu, 1, 64).estimate().weights;
        let blocks = 32 * 4096 * (2 * 4096 + 2 * 1024 + 3 * 14336) * 5 / 8;
        assert_eq!(weights.0, blocks + F32 * (2 * table(&model) + 65 * 4096));
    }

    #[test]
    fn the_batch_of_an_evaluation_follows_its_memory() {
        for (name, device) in [("qwen3.5-4b", Device::Cuda), ("gemma-4-e4b", Device::Cpu)] {
            let model = ModelSpec::from_hf_config(&crate::known_config(name).unwrap()).unwrap();
            let eval = EvalSpec { max_new_tokens: 64, task_tokens: Some(64), ..Default::default() };
            let sizing = EvalSizing::of_job(&model, &eval, device);
            let whole = sizing.estimate().total().0;
            let within = |bytes| sizing.limits(Some(ByteSize(bytes)));
            assert_eq!(within(whole), sizing.limits(None));
            assert_eq!(within(sizing.useful().0), within(u64::MAX));
            match device {
                Device::Cpu => assert_eq!(within(whole), within(u64::MAX)),
                Device::Cuda => assert_eq!(within(24 << 30).sequences, 64),
            }
            assert!((2..within(whole).sequences).contains(&within(whole - 1).sequences), "{name}");
            assert_eq!((within(0).sequences, within(0).cache_tokens), (1, 128));
        }
    }
}
