//! gpt-oss.

use crate::model_spec::family::{Biases, Family, Windows};
use crate::model_spec::keys::Keys;
use crate::model_spec::names::{Names, POST_ATTENTION_NAMES};
use crate::model_spec::{Experts, MlpKind, ModelSpec, ModelSpecError};

pub(super) const GPT_OSS: Family = Family {
    model_type: "gpt_oss",
    gguf: "gpt-oss",
    class: "GptOssForCausalLM",
    names: &Names { router: ["router", ""], ..POST_ATTENTION_NAMES },
    head_dim: Some(64),
    num_key_value_heads: Some(8),
    rope_theta: 150_000.0,
    biases: Biases::Attention,
    windows: Windows::Pattern(2),
    sliding_window: Some(128),
    defaults: r#"{"vocab_size": 201088, "max_position_embeddings": 131072, "rms_norm_eps": 1e-5, "attention_bias": true,
        "num_experts": 128, "num_experts_per_tok": 4, "swiglu_alpha": 1.702, "swiglu_limit": 7,
        "rope_parameters": {"rope_type": "yarn", "factor": 32, "truncate": false,
            "original_max_position_embeddings": 4096}}"#,
    aliases: &[("num_experts", "num_local_experts")],
    read,
    ..Family::STRICT
};

fn read(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let features = &mut spec.features;
    features.attention.sinks = true;
    features.mlp = MlpKind::ClampedSwiglu {
        alpha: keys.number("swiglu_alpha")?,
        limit: keys.number("swiglu_limit")?,
    };
    features.experts =
        Some(Experts { normalise: Some(0.0), bias: true, ..keys.experts("intermediate_size")? });
    Ok(())
}
