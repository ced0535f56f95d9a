//! Memory of the batched decoder, under a server and under an evaluation.

use fleetune_shared::recipe::Quantization;
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, KV_BLOCK_TOKENS, ModelSpec, runtime_bytes,
};

use crate::stored::{self, adapter_allowance, largest, table};
use crate::training::TOKENIZER;
use crate::{BF16, F32};

/// Estimates a server of `model` whose KV cache is full and whose resident adapters take
/// `adapter_bytes`, while it computes its largest pass and loads another adapter. The KV cache
/// counts as `activations`.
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
    let cache = cache(model, how, limits.cache_blocks() as u64, device);
    let logits = (limits.sequences * model.vocab_size) as u64 * F32;
    let (logits, workspace) = match device {
        // The sampler works on a copy of the logits. A weight is read as f32 before it is converted,
        // and an adapter before it becomes resident.
        Device::Cpu => {
            let converted = storage.map_or(0, |_| F32 * table(model).max(largest(model)));
            let reading = converted.max(adapter_allowance(model));
            (2 * logits, reading + TOKENIZER * model.vocab_size as u64)
        }
        // DoRA's norms are computed from one whole dequantised weight at a time.
        Device::Cuda => (logits, number(how, device) * largest(model)),
    };
    Estimate {
        weights: ByteSize(stored::weights(model, how)),
        adapter: ByteSize(adapter_bytes),
        activations: ByteSize(cache + pass(model, limits.batch_tokens as u64)),
        logits: ByteSize(logits),
        workspace: ByteSize(workspace),
        runtime: runtime_bytes(device),
        ..Estimate::default()
    }
}

/// Returns the bytes of a cached key's element.
fn number(how: Quantization, device: Device) -> u64 {
    if device == Device::Cuda && how.computes_in_bf16() { BF16 } else { F32 }
}

/// Returns the bytes of a KV cache with `blocks` blocks in each layer.
pub(crate) fn cache(model: &ModelSpec, how: Quantization, blocks: u64, device: Device) -> u64 {
    let per_token = 2 * model.key_value_width() * model.num_hidden_layers;
    blocks * (KV_BLOCK_TOKENS * per_token) as u64 * number(how, device)
}

/// Returns the bytes of the f32 activations in a pass of `rows` tokens. A block frees those of its
/// attention before its MLP begins.
pub(crate) fn pass(model: &ModelSpec, rows: u64) -> u64 {
    let (h, f) = (model.hidden_size, model.intermediate_size);
    let (q, kv) = (model.query_width(), model.key_value_width());
    // The residual stream, its normalised copy, a result and its norm; rotary angles of two kinds.
    let always = 4 * h + 2 * model.head_dim;
    // A product also holds its input in the order of its kernel. The result of a fused projection
    // and unnormalised heads exist beside their parts.
    let attention = 2 * (q + 2 * kv) + 2 * q;
    let mlp = if model.fused_projections { 6 * f } else { 4 * f };
    rows * (always + attention.max(mlp)) as u64 * F32
}

#[cfg(test)]
mod tests {
    use super::*;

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
