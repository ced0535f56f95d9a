//! Sizes of a decoder as far as they affect memory, for any architecture on Hugging Face, including
//! those that the engine cannot train. [`ModelSpec`](fleetune_shared::ModelSpec) is the exact configuration
//! of the supported ones.
//!
//! ```text
//!   config.json ─┬─ ModelSpec ─ trainable ─┬─▶ SizingSpec ──▶ estimate::torch
//!        ▲       └─ read: other families ──┘
//!   known ┘  published configurations by name
//! ```

mod family;
mod known;
mod linear;
mod read;
mod trainable;

use serde::{Deserialize, Serialize};

pub use known::{known_config, known_image_files, known_models};
pub(crate) use linear::{Linear, Slot, slots_of};

/// Sizes from a `config.json` that affect memory. Sizes are element counts, not bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizingSpec {
    /// Architecture name in Hugging Face's `config.json`.
    pub model_type: String,
    /// Whether the architecture is unknown and treated as a Llama.
    pub assumed: bool,
    /// Width of the residual stream.
    pub hidden_size: u64,
    /// Number of decoder blocks.
    pub num_hidden_layers: u64,
    /// Number of query heads.
    pub num_attention_heads: u64,
    /// Number of key and value heads.
    pub num_key_value_heads: u64,
    /// Width of a head.
    pub head_dim: u64,
    /// Width of the MLP, or of one expert.
    pub intermediate_size: u64,
    /// Rows of the embedding table.
    pub vocab_size: u64,
    /// Maximum sequence length, if the file contains it.
    pub max_position_embeddings: Option<u64>,
    /// Whether head and embedding share one weight.
    pub tie_word_embeddings: bool,
    /// Whether the MLP has a gate.
    pub gated: bool,
    /// Number of experts per MLP; 1 without experts.
    pub experts: u64,
    /// Number of experts used per token.
    pub experts_used: u64,
    /// Whether norms are LayerNorms. A LayerNorm keeps its input as it is; transformers' RMSNorm
    /// keeps an f32 copy.
    pub layer_norm: bool,
    /// Norms per block; 1 if attention and MLP share one.
    pub norms: u64,
    /// Whether each query and key head has a norm.
    pub qk_norm: bool,
    /// Whether the query, key and value projections have biases.
    pub qkv_bias: bool,
    /// Whether all other linear layers have biases.
    pub linear_bias: bool,
    /// Whether the query, key and value projections are fused.
    pub fused_qkv: bool,
    /// Whether the gate and up projections are fused.
    pub fused_gate_up: bool,
    /// Rows of the learned position table; 0 without one.
    pub position_rows: u64,
    /// `None` if the engine cannot train the model; all blocks then count as alike.
    #[serde(skip)]
    counted: Option<trainable::Counted>,
}

impl SizingSpec {
    /// Returns the width of all query heads together.
    #[must_use]
    pub fn query_width(&self) -> u64 {
        self.num_attention_heads * self.head_dim
    }

    /// Returns the width of all key heads together, which is also the width of all value heads.
    #[must_use]
    pub fn key_value_width(&self) -> u64 {
        self.num_key_value_heads * self.head_dim
    }

    /// Returns the weight elements of an average block's linear layers, without biases.
    #[must_use]
    pub fn block_linears(&self) -> u64 {
        self.linear_elements() / self.num_hidden_layers
    }

    /// Returns the weight elements of all linear layers but the head.
    pub(crate) fn linear_elements(&self) -> u64 {
        self.linears().iter().map(|linear| linear.copies() * linear.elements()).sum()
    }

    /// Returns the elements of the embedding table.
    #[must_use]
    pub fn table(&self) -> u64 {
        self.vocab_size * self.hidden_size
    }

    /// Returns the elements of embedding and head, counted once if tied.
    #[must_use]
    pub fn tables(&self) -> u64 {
        self.table() * if self.tie_word_embeddings { 1 } else { 2 }
    }

    /// Returns the parameters of the whole model.
    #[must_use]
    pub fn parameters(&self) -> u64 {
        if let Some(counted) = &self.counted {
            return counted.parameters;
        }
        let h = self.hidden_size;
        let norm = h * if self.layer_norm { 2 } else { 1 };
        let heads = if self.qk_norm { 2 * self.head_dim } else { 0 };
        let biases = self.linears().into_iter().map(|linear| match linear.slot {
            Slot::Query | Slot::Key | Slot::Value if self.qkv_bias => linear.out,
            Slot::Query | Slot::Key | Slot::Value => 0,
            _ if self.linear_bias => linear.count * linear.out,
            _ => 0,
        });
        let router = if self.experts > 1 { self.experts * h } else { 0 };
        let block = self.block_linears() + biases.sum::<u64>() + self.norms * norm + heads + router;
        self.tables() + self.position_rows * h + self.num_hidden_layers * block + norm
    }
}

#[cfg(test)]
mod tests;
