//! Mellum 2: Qwen3's mixture of experts with sliding windows.

use super::qwen::QWEN3_MOE;
use crate::model_spec::family::Family;
use crate::model_spec::family_keys::ATTENTION_TYPES;
use crate::model_spec::keys::Keys;
use crate::model_spec::{Experts, LayerType, ModelSpec, ModelSpecError};

pub(super) const MELLUM: Family = Family {
    model_type: "mellum",
    gguf: "mellum",
    class: "MellumForCausalLM",
    head_dim: Some(128),
    rope_theta: 5e5,
    rope_local_base_freq: Some(1e4),
    defaults: r#"{"vocab_size": 98304, "hidden_size": 2304, "intermediate_size": 7168, "num_hidden_layers": 28,
        "num_attention_heads": 32, "max_position_embeddings": 131072, "rms_norm_eps": 1e-6, "sliding_window": 1024,
        "num_experts": 64, "num_experts_per_tok": 8, "moe_intermediate_size": 896, "norm_topk_prob": true}"#,
    fixed: Family::STRICT.fixed,
    read: mellum,
    ..QWEN3_MOE
};

fn mellum(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    const MLPS: &str = "mlp_layer_types";
    let layers = spec.num_hidden_layers;
    spec.layer_types = keys.layer_types(&ATTENTION_TYPES, layers, |_| LayerType::FullAttention)?;
    spec.sliding_window = keys.optional_count("sliding_window")?;
    let words = [("dense", true), ("sparse", false)];
    let are_dense = keys.words(MLPS, &words, "a list of dense and sparse")?;
    let dense_layers = keys.blocks_with(MLPS, are_dense, layers)?.unwrap_or_default();
    spec.features.experts =
        Some(Experts { dense_layers, ..keys.experts("moe_intermediate_size")? });
    Ok(())
}
