//! Properties and default values of each architecture.
//!
//! transformers omits values from `config.json` that equal the default of the architecture's
//! configuration class. These defaults are therefore part of the format. Reference:
//! `configuration_*.py` of transformers 5.

use super::{Activation, NormPlacement};

/// Properties of one architecture.
#[derive(Clone, Copy, Debug)]
pub(super) struct Family {
    /// Value of `model_type` in `config.json`.
    pub(super) model_type: &'static str,
    /// Value of `general.architecture` in a GGUF file.
    pub(super) gguf: &'static str,
    /// Value of `architectures` in `config.json`.
    pub(super) class: &'static str,
    pub(super) hidden_act: Activation,
    pub(super) tie_word_embeddings: bool,
    /// Default width of a head; `None` for `hidden_size / num_attention_heads`.
    pub(super) head_dim: Option<usize>,
    /// Default number of key and value heads; `None` for the number of query heads.
    pub(super) num_key_value_heads: Option<usize>,
    pub(super) rope_theta: f64,
    pub(super) rope_local_base_freq: Option<f64>,
    /// Whether the architecture uses `partial_rotary_factor`.
    pub(super) partial_rotary: bool,
    pub(super) biases: Biases,
    pub(super) fused_projections: bool,
    pub(super) qk_norm: bool,
    pub(super) norm_placement: NormPlacement,
    /// Whether norms multiply by `1 + w` and embeddings by `√hidden_size`.
    pub(super) gemma: bool,
    pub(super) query_pre_attn_scalar: Option<f64>,
    pub(super) attn_logit_softcapping: Option<f64>,
    pub(super) final_logit_softcapping: Option<f64>,
    pub(super) windows: Windows,
    pub(super) sliding_window: Option<usize>,
}

/// Linear layers that have a bias.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Biases {
    None,
    /// Query, key and value projections.
    Qkv,
    /// All attention projections, if `attention_bias` is set.
    Attention,
    /// As `Attention`, and the MLP's projections if `mlp_bias` is set.
    Both,
}

/// Blocks that use a sliding window, unless `layer_types` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Windows {
    /// No blocks; `sliding_window` is ignored.
    Never,
    /// All blocks, if `sliding_window` is set.
    Always,
    /// Blocks from `max_window_layers` on, if `use_sliding_window` is set.
    Upper,
    /// All blocks but every n-th. `sliding_window_pattern` overrides this default of n.
    Pattern(usize),
}

const LLAMA: Family = Family {
    model_type: "llama",
    gguf: "llama",
    class: "LlamaForCausalLM",
    hidden_act: Activation::Silu,
    tie_word_embeddings: false,
    head_dim: None,
    num_key_value_heads: None,
    rope_theta: 10_000.0,
    rope_local_base_freq: None,
    partial_rotary: false,
    biases: Biases::Both,
    fused_projections: false,
    qk_norm: false,
    norm_placement: NormPlacement::Pre,
    gemma: false,
    query_pre_attn_scalar: None,
    attn_logit_softcapping: None,
    final_logit_softcapping: None,
    windows: Windows::Never,
    sliding_window: None,
};

const MISTRAL: Family = Family {
    model_type: "mistral",
    // llama.cpp has no architecture `mistral`. Such files use `llama` and are read as Llama.
    gguf: "",
    class: "MistralForCausalLM",
    num_key_value_heads: Some(8),
    biases: Biases::None,
    windows: Windows::Always,
    sliding_window: Some(4096),
    ..LLAMA
};

const QWEN2: Family = Family {
    model_type: "qwen2",
    gguf: "qwen2",
    class: "Qwen2ForCausalLM",
    num_key_value_heads: Some(32),
    biases: Biases::Qkv,
    windows: Windows::Upper,
    sliding_window: Some(4096),
    ..LLAMA
};

const QWEN3: Family = Family {
    model_type: "qwen3",
    gguf: "qwen3",
    class: "Qwen3ForCausalLM",
    head_dim: Some(128),
    biases: Biases::Attention,
    qk_norm: true,
    ..QWEN2
};

const PHI3: Family = Family {
    model_type: "phi3",
    gguf: "phi3",
    class: "Phi3ForCausalLM",
    partial_rotary: true,
    biases: Biases::None,
    fused_projections: true,
    windows: Windows::Always,
    ..LLAMA
};

const GEMMA: Family = Family {
    model_type: "gemma",
    gguf: "gemma",
    class: "GemmaForCausalLM",
    hidden_act: Activation::GeluTanh,
    tie_word_embeddings: true,
    head_dim: Some(256),
    num_key_value_heads: Some(16),
    biases: Biases::Attention,
    gemma: true,
    ..LLAMA
};

const GEMMA2: Family = Family {
    model_type: "gemma2",
    gguf: "gemma2",
    class: "Gemma2ForCausalLM",
    num_key_value_heads: Some(4),
    norm_placement: NormPlacement::Sandwich,
    query_pre_attn_scalar: Some(256.0),
    attn_logit_softcapping: Some(50.0),
    final_logit_softcapping: Some(30.0),
    windows: Windows::Pattern(2),
    sliding_window: Some(4096),
    ..GEMMA
};

const GEMMA3: Family = Family {
    model_type: "gemma3_text",
    gguf: "gemma3",
    class: "Gemma3ForCausalLM",
    rope_theta: 1_000_000.0,
    rope_local_base_freq: Some(10_000.0),
    qk_norm: true,
    attn_logit_softcapping: None,
    final_logit_softcapping: None,
    windows: Windows::Pattern(6),
    ..GEMMA2
};

const FAMILIES: [Family; 8] = [LLAMA, MISTRAL, QWEN2, QWEN3, PHI3, GEMMA, GEMMA2, GEMMA3];

impl Family {
    /// Returns the architecture with the given `model_type` of `config.json`.
    pub(super) fn from_hf(model_type: &str) -> Option<Self> {
        FAMILIES.into_iter().find(|family| family.model_type == model_type)
    }

    /// Returns the architecture with the given `general.architecture` of a GGUF file.
    pub(super) fn from_gguf(architecture: &str) -> Option<Self> {
        let named = |family: &Self| !family.gguf.is_empty() && family.gguf == architecture;
        FAMILIES.into_iter().find(named)
    }

    /// Lists the supported architectures for an error message, by their names in GGUF files or
    /// `config.json`.
    pub(super) fn supported(gguf: bool) -> String {
        let name = |family: Self| if gguf { family.gguf } else { family.model_type };
        let names: Vec<_> =
            FAMILIES.into_iter().map(name).filter(|name| !name.is_empty()).collect();
        names.join(", ")
    }
}
