//! Model configuration and values derived from it.

use std::collections::BTreeMap;

pub use fleetune_basics::Activation;
use serde::{Deserialize, Serialize};

use super::{ModelSpecError, RopeScaling, StoredWeights};

/// Configuration of a decoder-only transformer: its sizes, and every property in which the blocks
/// of supported architectures differ. Code that builds or sizes a block reads these fields instead
/// of the architecture's name.
///
/// Fields are named after Hugging Face's `config.json` keys where one exists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelSpec {
    /// Architecture name in Hugging Face's `config.json`, such as `llama` (also SmolLM2) or
    /// `gemma3_text`.
    pub model_type: String,
    /// Width of the residual stream.
    pub hidden_size: usize,
    /// Width of the gated MLP.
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
    /// Epsilon added to the mean square in an RMSNorm.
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
    /// Activation function of the gate.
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
    /// Whether the projections are fused into `qkv_proj` and `gate_up_proj` (Phi-3).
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
    /// Attention type of each block; empty if all use full attention.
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
    /// each name of [`Self::linears`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dense_linears: BTreeMap<String, usize>,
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
}

/// Attention type of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LayerType {
    /// All previous tokens are visible.
    FullAttention,
    /// The last [`ModelSpec::sliding_window`] tokens are visible.
    SlidingAttention,
}

impl ModelSpec {
    /// Returns the parameters of the whole model; a tied head is counted once.
    #[must_use]
    pub fn parameters(&self) -> u64 {
        let head = if self.tie_word_embeddings { 0 } else { self.vocab_size * self.hidden_size };
        let bias = |name, out| if self.has_bias(name) { out } else { 0 };
        let linears: usize =
            self.linears().iter().map(|(name, out, inp)| out * inp + bias(name, *out)).sum();
        let norms: usize = self.block_norms().iter().map(|(_, width)| width).sum();
        (self.vocab_size * self.hidden_size
            + head
            + self.num_hidden_layers * (linears + norms)
            + self.hidden_size) as u64
    }

    /// Returns the linear layers of one block as `(name, out_features, in_features)`, in the order
    /// of the forward pass.
    #[must_use]
    pub fn linears(&self) -> Vec<(&'static str, usize, usize)> {
        let (h, f) = (self.hidden_size, self.intermediate_size);
        let (q, kv) = (self.query_width(), self.key_value_width());
        if self.fused_projections {
            return vec![
                ("qkv_proj", q + 2 * kv, h),
                ("o_proj", h, q),
                ("gate_up_proj", 2 * f, h),
                ("down_proj", h, f),
            ];
        }
        vec![
            ("q_proj", q, h),
            ("k_proj", kv, h),
            ("v_proj", kv, h),
            ("o_proj", h, q),
            ("gate_proj", f, h),
            ("up_proj", f, h),
            ("down_proj", h, f),
        ]
    }

    /// Returns the full module name of a linear layer: `q_proj` of block 3 is
    /// `model.layers.3.self_attn.q_proj`.
    #[must_use]
    pub fn module(block: usize, name: &str) -> String {
        let attention = matches!(name, "q_proj" | "k_proj" | "v_proj" | "qkv_proj" | "o_proj");
        let part = if attention { "self_attn" } else { "mlp" };
        format!("model.layers.{block}.{part}.{name}")
    }

    /// Returns the block that a module or tensor belongs to, if any.
    #[must_use]
    pub fn block_of(name: &str) -> Option<usize> {
        name.strip_prefix("model.layers.")?.split('.').next()?.parse().ok()
    }

    /// Returns whether the linear layer `name` of [`Self::linears`] has a bias.
    #[must_use]
    pub fn has_bias(&self, name: &str) -> bool {
        match name {
            "o_proj" => self.attention_output_bias,
            "q_proj" | "k_proj" | "v_proj" | "qkv_proj" => self.attention_bias,
            _ => self.mlp_bias,
        }
    }

    /// Returns the norms of one block as `(name, width)`. Names are those of Hugging Face, relative
    /// to the block.
    #[must_use]
    pub fn block_norms(&self) -> Vec<(&'static str, usize)> {
        let h = self.hidden_size;
        let mut norms = vec![("input_layernorm", h), ("post_attention_layernorm", h)];
        if self.norm_placement == NormPlacement::Sandwich {
            norms.extend([("pre_feedforward_layernorm", h), ("post_feedforward_layernorm", h)]);
        }
        if self.qk_norm {
            norms
                .extend([("self_attn.q_norm", self.head_dim), ("self_attn.k_norm", self.head_dim)]);
        }
        norms
    }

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
        self.query_pre_attn_scalar.unwrap_or(self.head_dim as f64).powf(-0.5)
    }

    /// Returns the factor on embeddings.
    #[must_use]
    pub fn embedding_scale(&self) -> f64 {
        if self.scaled_embedding { (self.hidden_size as f64).sqrt() } else { 1.0 }
    }

    /// Returns the number of keys visible to a query of block `layer`, including its own. `None` if
    /// all previous tokens are visible.
    #[must_use]
    pub fn window(&self, layer: usize) -> Option<usize> {
        match self.layer_types.get(layer) {
            Some(LayerType::SlidingAttention) => self.sliding_window,
            Some(LayerType::FullAttention) | None => None,
        }
    }

    /// Returns whether block `layer` uses [`Self::rope_local_base_freq`].
    #[must_use]
    pub fn has_local_rope(&self, layer: usize) -> bool {
        self.rope_local_base_freq.is_some() && self.window(layer).is_some()
    }

    /// Checks that the values agree with one another.
    pub(super) fn validate(self, place: &'static str) -> Result<Self, ModelSpecError> {
        let fail = |why: String| Err(ModelSpecError::Shape { place, why });
        // Size limits come first, so that later products cannot overflow.
        let heads = self.num_attention_heads.saturating_mul(self.head_dim);
        let key_values = self.num_key_value_heads.saturating_mul(self.head_dim);
        let widths = [self.hidden_size, self.intermediate_size, heads, key_values];
        let too_large = widths.iter().any(|n| *n > 1 << 20) || self.vocab_size > 1 << 24;
        if too_large || self.num_hidden_layers > 4096 || self.parameters() > 1 << 44 {
            return fail("sizes are beyond any known model, the file is likely damaged".into());
        }
        if !self.num_attention_heads.is_multiple_of(self.num_key_value_heads) {
            return fail(format!(
                "num_key_value_heads {} does not divide num_attention_heads {}",
                self.num_key_value_heads, self.num_attention_heads
            ));
        }
        if self.head_dim == 0 || !self.head_dim.is_multiple_of(2) {
            return fail(format!(
                "head_dim is {}, expected an even number (hidden_size {} over {} heads)",
                self.head_dim, self.hidden_size, self.num_attention_heads
            ));
        }
        let rotary = self.rotary_dim();
        if rotary == 0 || rotary > self.head_dim || !rotary.is_multiple_of(2) {
            return fail(format!(
                "partial_rotary_factor {} rotates {rotary} dimensions of head_dim {}, expected an even number",
                self.partial_rotary_factor, self.head_dim
            ));
        }
        if let Some(RopeScaling::LongRope { short_factor, long_factor, .. }) = &self.rope_scaling
            && (short_factor.len() != rotary / 2 || long_factor.len() != rotary / 2)
        {
            return fail(format!(
                "rope scaling has {} short and {} long factors, expected {}",
                short_factor.len(),
                long_factor.len(),
                rotary / 2
            ));
        }
        if !self.layer_types.is_empty() && self.layer_types.len() != self.num_hidden_layers {
            return fail(format!(
                "layer_types has {} entries, num_hidden_layers is {}",
                self.layer_types.len(),
                self.num_hidden_layers
            ));
        }
        if self.sliding_window.is_none() && self.layer_types.contains(&LayerType::SlidingAttention)
        {
            return fail("layer_types has sliding_attention but there is no sliding_window".into());
        }
        Ok(self)
    }
}
