//! Properties and default values of each architecture.
//!
//! transformers omits values from `config.json` that equal the default of the architecture's
//! configuration class. These defaults are therefore part of the format. Reference:
//! `configuration_*.py` of transformers 5.

use super::gpt_form::GptForm;
use super::keys::Keys;
use super::names::{LLAMA_NAMES, Names};
use super::{Activation, MlpKind, ModelSpec, ModelSpecError, NormPlacement};

/// Properties of one architecture.
#[derive(Clone, Copy, Debug)]
pub(super) struct Family {
    /// Value of `model_type` in `config.json`.
    pub(super) model_type: &'static str,
    /// Value of `general.architecture` in a GGUF file.
    pub(super) gguf: &'static str,
    /// `model_type` of the multimodal models that have it as their text part.
    pub(super) wrappers: &'static [&'static str],
    /// `model_type` in `config.json`, if that is another family's. A key then selects this one, whose
    /// [`ModelSpec`] has a type of its own.
    pub(super) variant_of: Option<&'static str>,
    /// Whether older files of these have no `text_config`, or tie the head only in it.
    pub(super) was_flat: bool,
    pub(super) names: &'static Names,
    /// Form of a family with LayerNorm.
    pub(super) gpt: Option<GptForm>,
    /// JSON object with the values of keys that `config.json` may leave out.
    pub(super) defaults: &'static str,
    /// Other spellings of keys, as `(usual, other)`. The other one counts if both are present.
    pub(super) aliases: &'static [(&'static str, &'static str)],
    /// JSON object with the only implemented value of keys that change the computation.
    pub(super) fixed: &'static str,
    /// Reads the keys that only this family has, after the common ones.
    pub(super) read: fn(Keys<'_>, &mut ModelSpec) -> Result<(), ModelSpecError>,
    /// Value of `architectures` in `config.json`.
    pub(super) class: &'static str,
    pub(super) hidden_act: Activation,
    /// Form of the MLPs, unless `read` sets it. Only a gated one reads `hidden_act`.
    pub(super) mlp: MlpKind,
    pub(super) tie_word_embeddings: bool,
    /// Default width of a head; `None` for `hidden_size / num_attention_heads`.
    pub(super) head_dim: Option<usize>,
    /// Default number of key and value heads; `None` for the number of query heads.
    pub(super) num_key_value_heads: Option<usize>,
    pub(super) rope_theta: f64,
    pub(super) rope_local_base_freq: Option<f64>,
    pub(super) partial_rotary: PartialRotary,
    pub(super) biases: Biases,
    pub(super) fused_projections: bool,
    pub(super) qk_norm: bool,
    pub(super) norm_placement: NormPlacement,
    /// Whether norms multiply by `1 + w`.
    pub(super) unit_offset: bool,
    /// Whether embeddings are multiplied by `√hidden_size`.
    pub(super) gemma: bool,
    pub(super) query_pre_attn_scalar: Option<f64>,
    pub(super) attn_logit_softcapping: Option<f64>,
    pub(super) final_logit_softcapping: Option<f64>,
    pub(super) windows: Windows,
    pub(super) sliding_window: Option<usize>,
}

/// Meaning of `partial_rotary_factor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartialRotary {
    /// It must be 1.
    Never,
    /// The rotation covers this fraction of a head, from its start.
    Dimensions,
    /// The rotation covers the whole head, and this fraction of its pairs turns.
    Pairs,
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

impl Family {
    /// Properties of Llama, from which the other families differ.
    pub(super) const LLAMA: Self = Self {
        model_type: "llama",
        gguf: "llama",
        class: "LlamaForCausalLM",
        hidden_act: Activation::Silu,
        mlp: MlpKind::Gated,
        tie_word_embeddings: false,
        head_dim: None,
        num_key_value_heads: None,
        rope_theta: 10_000.0,
        rope_local_base_freq: None,
        partial_rotary: PartialRotary::Never,
        biases: Biases::Both,
        fused_projections: false,
        qk_norm: false,
        norm_placement: NormPlacement::Pre,
        gemma: false,
        unit_offset: false,
        wrappers: &[],
        variant_of: None,
        was_flat: false,
        names: &LLAMA_NAMES,
        gpt: None,
        defaults: "{}",
        aliases: &[],
        fixed: "{}",
        read: |_, _| Ok(()),
        query_pre_attn_scalar: None,
        attn_logit_softcapping: None,
        final_logit_softcapping: None,
        windows: Windows::Never,
        sliding_window: None,
    };

    /// Start of a family whose attention must have no dropout.
    pub(super) const STRICT: Self = Self { fixed: r#"{"attention_dropout": 0}"#, ..Self::LLAMA };
}
