//! Apertus, and the text part of Apertus 1.5.

use crate::model_spec::family::{Biases, Family};
use crate::model_spec::keys::Keys;
use crate::model_spec::names::{LLAMA_NAMES, Names};
use crate::model_spec::{MlpKind, ModelSpec, ModelSpecError};

pub(super) const APERTUS: Family = Family {
    model_type: "apertus",
    gguf: "apertus",
    class: "ApertusForCausalLM",
    names: &Names {
        mixer_norms: [("attention_layernorm", "attn_norm"), LLAMA_NAMES.mixer_norms[1]],
        feed_forward_norms: [
            ("feedforward_layernorm", "ffn_norm"),
            LLAMA_NAMES.feed_forward_norms[1],
        ],
        ..LLAMA_NAMES
    },
    mlp: MlpKind::Xielu,
    rope_theta: 1.2e7,
    biases: Biases::Attention,
    qk_norm: true,
    defaults: r#"{"vocab_size": 131072, "hidden_size": 4096, "intermediate_size": 14336, "num_hidden_layers": 32,
        "num_attention_heads": 32, "max_position_embeddings": 65536, "rms_norm_eps": 1e-5, "pad_token_id": 3,
        "rope_parameters": {"rope_type": "llama3", "factor": 8, "original_max_position_embeddings": 8192,
            "low_freq_factor": 1, "high_freq_factor": 4}}"#,
    fixed: r#"{"attention_dropout": 0, "hidden_act": "xielu", "qk_norm": true, "post_norm": false}"#,
    ..Family::STRICT
};

pub(super) const APERTUS1P5: Family = Family {
    model_type: "apertus1p5_text",
    class: "Apertus1p5TextForCausalLM",
    wrappers: &["apertus1p5"],
    defaults: r#"{"vocab_size": 266752, "hidden_size": 4096, "intermediate_size": 14336, "num_hidden_layers": 32,
        "num_attention_heads": 32, "max_position_embeddings": 65536, "rms_norm_eps": 1e-5, "pad_token_id": 3,
        "rope_parameters": {"rope_type": "llama3", "factor": 8, "original_max_position_embeddings": 8192,
            "low_freq_factor": 1, "high_freq_factor": 4}}"#,
    read: short_head,
    ..APERTUS
};

fn short_head(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    spec.features.head_rows =
        keys.optional_count("output_vocab_size")?.filter(|rows| *rows != spec.vocab_size);
    Ok(())
}
