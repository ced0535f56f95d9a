//! Model configuration and values derived from it.

use std::collections::BTreeMap;

pub use fleetune_basics::Activation;
use serde::{Deserialize, Serialize};

use super::features::is_default;
use super::{Features, RopeScaling, StoredWeights};

/// Configuration of a decoder-only language model: its sizes, and every property in which supported
/// architectures differ. [`Self::block`] derives each block from it, and [`Self::graph`] the modules and
/// operations that other code reads instead of the architecture's name.
///
/// Fields are named after Hugging Face's `config.json` keys where one exists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelSpec {
    /// Architecture name in Hugging Face's `config.json`, such as `llama` (also SmolLM2) or
    /// `gemma3_text`.
    pub model_type: String,
    /// Width of the residual stream.
    pub hidden_size: usize,
    /// Width of the MLP.
    pub intermediate_size: usize,
    /// Number of decoder blocks.
    pub num_hidden_layers: usize,
    /// Number of query heads.
    pub num_attention_heads: usize,
    /// Number of key and value heads; divides `num_attention_heads`.
    pub num_key_value_heads: usize,
    /// Width of a head. The default is `hidden_size / num_attention_heads`.
    pub head_dim: usize,
    /// Rows of the embedding table and of the head.
    pub vocab_size: usize,
    /// Maximum sequence length of the model.
    pub max_position_embeddings: usize,
    /// Epsilon added to the mean square in an RMSNorm, or to the variance in a LayerNorm.
    pub rms_norm_eps: f64,
    /// Base of the rotary frequencies.
    pub rope_theta: f64,
    /// Scaling of the rotary frequencies, if any.
    pub rope_scaling: Option<RopeScaling>,
    /// Base of the unscaled rotary frequencies in blocks with a sliding window, if different (Gemma
    /// 3).
    #[serde(default)]
    pub rope_local_base_freq: Option<f64>,
    /// Fraction of each head that RoPE rotates, from its start.
    #[serde(default = "full_rotary")]
    pub partial_rotary_factor: f64,
    /// Activation function of the gate, if the MLP has one.
    pub hidden_act: Activation,
    /// Whether head and embedding share one weight.
    pub tie_word_embeddings: bool,
    /// Whether the query, key and value projections have a bias.
    pub attention_bias: bool,
    /// Whether the output projection has a bias.
    #[serde(default)]
    pub attention_output_bias: bool,
    /// Whether the gate, up and down projections have a bias.
    pub mlp_bias: bool,
    /// Whether the projections are fused into `qkv_proj` and `gate_up_proj` (Phi-3, GPT-2).
    #[serde(default)]
    pub fused_projections: bool,
    /// Whether each query and key head is normalised before RoPE (Qwen 3, Gemma 3).
    #[serde(default)]
    pub qk_norm: bool,
    /// Positions of the norms in a block.
    #[serde(default)]
    pub norm_placement: NormPlacement,
    /// Whether norms multiply by `1 + w` instead of `w` (Gemma).
    #[serde(default)]
    pub norm_unit_offset: bool,
    /// Whether embeddings are multiplied by `√hidden_size` (Gemma).
    #[serde(default)]
    pub scaled_embedding: bool,
    /// Square of the divisor of attention scores. `None` for `head_dim`.
    #[serde(default)]
    pub query_pre_attn_scalar: Option<f64>,
    /// Soft cap `c` of attention scores, applied as `c · tanh(x / c)` (Gemma 2).
    #[serde(default)]
    pub attn_logit_softcapping: Option<f64>,
    /// Soft cap `c` of logits, applied as `c · tanh(x / c)` (Gemma 2).
    #[serde(default)]
    pub final_logit_softcapping: Option<f64>,
    /// Number of keys visible to a query in blocks with a sliding window, including its own.
    #[serde(default)]
    pub sliding_window: Option<usize>,
    /// Type of each block; empty if all use full attention.
    #[serde(default)]
    pub layer_types: Vec<LayerType>,
    /// Beginning-of-sequence token.
    pub bos_token_id: Option<u32>,
    /// End-of-sequence tokens.
    pub eos_token_ids: Vec<u32>,
    /// Padding token. transformers' `nn.Embedding(padding_idx)` never updates its embedding row,
    /// even if the token also ends a turn. An implementation must do the same to match its results.
    #[serde(default)]
    pub pad_token_id: Option<u32>,
    /// Quantised storage format of the weights, if any.
    #[serde(default)]
    pub stored: Option<StoredWeights>,
    /// Linear layers that a bitsandbytes checkpoint keeps as floats: the number of such blocks for
    /// each name of [`Self::linear_names`]. A checkpoint of AWQ, GPTQ or compressed-tensors lists
    /// `embed_tokens`, and its layers of floats by their paths in a block or by their whole names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dense_linears: BTreeMap<String, usize>,
    /// Further layers and variants.
    #[serde(default, skip_serializing_if = "is_default")]
    pub features: Features,
}

fn full_rotary() -> f64 {
    1.0
}

/// Positions of the norms in a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NormPlacement {
    /// Before attention and before the MLP.
    #[default]
    Pre,
    /// Before and after both attention and MLP; the latter before the residual sum (Gemma 2 and 3).
    Sandwich,
    /// Only after attention and after the MLP, before the residual sum (Olmo 3).
    Post,
}

/// Way in which a block mixes tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LayerType {
    /// All previous tokens are visible.
    FullAttention,
    /// The last [`ModelSpec::sliding_window`] tokens are visible.
    SlidingAttention,
    /// By [`Features::recurrent`].
    Recurrent,
    /// Not at all; the block has only a feed-forward layer.
    FeedForward,
}

impl ModelSpec {
    /// Returns the width of all query heads together.
    #[must_use]
    pub fn query_width(&self) -> usize {
        self.num_attention_heads * self.head_dim
    }

    /// Returns the width of all key heads together, which is also the width of all value heads.
    #[must_use]
    pub fn key_value_width(&self) -> usize {
        self.num_key_value_heads * self.head_dim
    }

    /// Returns the number of dimensions of each head that RoPE rotates; always even.
    #[must_use]
    pub fn rotary_dim(&self) -> usize {
        (self.head_dim as f64 * self.partial_rotary_factor) as usize
    }

    /// Returns the factor on attention scores.
    #[must_use]
    pub fn attention_scale(&self) -> f64 {
        let usual = self.query_pre_attn_scalar.unwrap_or(self.head_dim as f64).powf(-0.5);
        self.features.multipliers.attention.unwrap_or(usual)
    }

    /// Returns the rows of the head. Only tokens below that number are taken and written.
    #[must_use]
    pub fn head_rows(&self) -> usize {
        self.features.head_rows.unwrap_or(self.vocab_size)
    }

    /// Returns the factor on embeddings.
    #[must_use]
    pub fn embedding_scale(&self) -> f64 {
        let usual = if self.scaled_embedding { (self.hidden_size as f64).sqrt() } else { 1.0 };
        self.features.multipliers.embedding.unwrap_or(usual)
    }

    /// Returns the number of keys visible to a query of block `layer`, including its own. `None` if
    /// all previous tokens are visible.
    #[must_use]
    pub fn window(&self, layer: usize) -> Option<usize> {
        self.sliding_window.filter(|_| self.layer_type(layer) == LayerType::SlidingAttention)
    }

    /// Returns whether block `layer` uses [`Self::rope_local_base_freq`].
    #[must_use]
    pub fn has_local_rope(&self, layer: usize) -> bool {
        self.rope_local_base_freq.is_some() && self.window(layer).is_some()
    }
}
