//! Memory of the batched decoder, under a server and under an evaluation.

use fleetune_shared::decode_limits::prompt_states;
use fleetune_shared::model_spec::graph::ValueId;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, KV_BLOCK_TOKENS, ModelSpec, runtime_bytes,
};

use crate::base_size::Base;
use crate::walk::{Pass, forward_peak};
use crate::{BF16, F32, TOKENIZER};

/// Estimates a server of `model` whose KV cache is full and whose resident adapters take
/// `adapter_bytes`, while it computes its largest pass and loads another adapter. The KV cache and the
/// recurrent states count as `activations`.
///
/// Without `storage`, quantised weights stay as their files store them. Dense weights are then bf16
/// on a GPU. On the CPU they count as f32, because `model` does not tell the dtype of its files;
/// pass [`Quantization::Bfloat16`] for files in bf16.
#[must_use]
pub fn estimate_serving(
    model: &ModelSpec,
    storage: Option<Quantization>,
    limits: &DecodeLimits,
    adapter_bytes: u64,
    device: Device,
) -> Estimate {
    let how = storage.unwrap_or(Quantization::AsStored { bfloat16: device == Device::Cuda });
    let base = Base::of(model);
    let decoder = decoder(&base, how, limits, device);
    let workspace = match device {
        // A weight is read as f32 before it is converted, and an adapter before it becomes resident.
        Device::Cpu => {
            let converted = storage.map_or(0, |_| F32 * base.converted(|_| true));
            let reading = converted.max(base.adapter_allowance());
            ByteSize(reading + TOKENIZER * model.vocab_size as u64)
        }
        Device::Cuda => decoder.workspace,
    };
    Estimate {
        weights: ByteSize(base.weights(how, |_| false)),
        adapter: ByteSize(adapter_bytes),
        workspace,
        runtime: runtime_bytes(device),
        ..decoder
    }
}

/// Returns the activations, logits and workspace of a decoder with a full cache in its largest pass.
pub(crate) fn decoder(
    base: &Base<'_>,
    how: Quantization,
    limits: &DecodeLimits,
    device: Device,
) -> Estimate {
    let pass = decoding(base, device, limits.batch_tokens as u64, limits.context_tokens as u64);
    let logits = (limits.sequences * base.model.head_rows()) as u64 * F32;
    let (logits, workspace) = match device {
        // The sampler works on a copy of the logits.
        Device::Cpu => (2 * logits, 0),
        // DoRA's norms are computed from one whole dequantised weight at a time.
        Device::Cuda => (logits, number(how, device) * base.largest_linear()),
    };
    Estimate {
        activations: ByteSize(cache(base, how, limits, device) + pass),
        logits: ByteSize(logits),
        workspace: ByteSize(workspace),
        ..Estimate::default()
    }
}

/// Returns the bytes of a full KV cache and of the recurrent states of all sequences and prompts.
pub(crate) fn cache(
    base: &Base<'_>,
    how: Quantization,
    limits: &DecodeLimits,
    device: Device,
) -> u64 {
    let slots = limits.sequences + prompt_states(base.model, limits.sequences);
    let states = slots as u64 * base.model.state_bytes();
    caches(base, how, limits.cache_blocks() as u64, device).sum::<u64>() + states
}

/// Returns the bytes of a cached key's element.
pub(crate) fn number(how: Quantization, device: Device) -> u64 {
    if device == Device::Cuda && how.computes_in_bf16() { BF16 } else { F32 }
}

/// Iterates over the bytes of each layer's KV cache, and of each indexer's cache, with `blocks` blocks.
pub(crate) fn caches(
    base: &Base<'_>,
    how: Quantization,
    blocks: u64,
    device: Device,
) -> impl Iterator<Item = u64> {
    let widths = base.graph.caches.iter().map(|(heads, head_dim)| 2 * heads * head_dim);
    let widths = widths.chain(base.graph.index_caches.iter().copied());
    widths.map(move |width| blocks * (KV_BLOCK_TOKENS * width) as u64 * number(how, device))
}

/// Returns the bytes of a decoding pass over `tokens` new tokens of sequences of up to `context` tokens.
pub(crate) fn decoding(base: &Base<'_>, device: Device, tokens: u64, context: u64) -> u64 {
    pass_bytes(&Pass { context: Some(context), ..Pass::frozen(&base.graph, device, F32, tokens) })
}

/// Returns the bytes of a pass that keeps nothing.
pub(crate) fn pass_bytes(pass: &Pass<'_>) -> u64 {
    // A product also holds its input in the order of its kernel. The embeddings, a layer's result and its
    // norm leave gaps.
    forward_peak(pass) + pass.widest() + 3 * pass.bytes(ValueId::INPUT) + 2 * pass.angles()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_keys_are_cached_and_each_sequence_has_its_states() {
        let growth = |name: &str, more: fn(&mut DecodeLimits)| {
            let model = ModelSpec::from_hf_config(&crate::known_config(name).unwrap()).unwrap();
            let mut limits = DecodeLimits::for_serving(&model, Device::Cuda);
            let of = |limits: &DecodeLimits| {
                estimate_serving(&model, None, limits, 0, Device::Cuda).activations.0
            };
            let before = of(&limits);
            more(&mut limits);
            (of(&limits) - before, limits.sequences)
        };
        let tokens = |limits: &mut DecodeLimits| limits.cache_tokens += 1024;
        // 8 of 32 blocks have attention, with 4 heads of 256.
        assert_eq!(growth("qwen3.5-4b", tokens), (1024 * 8 * 2 * 4 * 256 * BF16, 20));
        // 20 blocks have 2 heads of 256 and 4 have 2 of 512; the other 18 reuse them.
        assert_eq!(growth("gemma-4-e4b", tokens), (1024 * 2 * 2 * (20 * 256 + 4 * 512) * BF16, 64));
        let states = 24 * (32 * 128 * 128 + 3 * 8192) * F32;
        assert_eq!(growth("qwen3.5-4b", |limits| limits.sequences += 1).0, states);
    }

    #[test]
    fn the_cache_is_bf16_only_on_a_gpu_that_computes_in_bf16() {
        let config = r#"{"model_type":"llama","hidden_size":4096,"intermediate_size":14336,"num_hidden_layers":32,
            "num_attention_heads":32,"num_key_value_heads":8,"vocab_size":128256,"max_position_embeddings":8192,
            "rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let kib_per_token = |storage, device| {
            let of = |cache_tokens| {
                let limits =
                    DecodeLimits { cache_tokens, ..DecodeLimits::for_serving(&model, device) };
                estimate_serving(&model, storage, &limits, 0, device).total().0
            };
            (of(8192 + 1024) - of(8192)) >> 20
        };
        assert_eq!(kib_per_token(None, Device::Cuda), 128);
        assert_eq!(kib_per_token(Some(Quantization::Float32), Device::Cuda), 256);
        assert_eq!(kib_per_token(Some(Quantization::Bfloat16), Device::Cpu), 256);
    }
}
