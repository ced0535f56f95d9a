//! The form of GPT-2 and its relatives. It follows from `model_type`.

use super::ModelSpec;

/// Properties of a family with LayerNorm, and with GELU in an MLP without a gate.
#[derive(Clone, Copy, Debug)]
pub struct GptForm {
    /// Order of attention and MLP.
    pub order: LayerOrder,
    /// Whether GELU uses the error function instead of tanh.
    pub exact_gelu: bool,
    /// Whether the fused projection has query, key and value of one head after another.
    pub qkv_by_head: bool,
    /// Whether positions are rows of a table instead of rotations.
    pub learned_positions: bool,
    /// Whether the head has a bias.
    pub head_bias: bool,
}

/// Order of attention and MLP in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerOrder {
    /// The MLP reads the sum of the block's input and attention.
    Sequential,
    /// Both read the block's input.
    Parallel {
        /// Whether one norm serves both.
        shared_norm: bool,
    },
}

impl GptForm {
    /// Returns the form of `model`; `None` for a family with RMSNorm.
    #[must_use]
    pub fn of(model: &ModelSpec) -> Option<Self> {
        model.gpt_form()
    }
}

/// Returns the rows of the model's table of positions, if it has one. No sequence can be longer.
#[must_use]
pub fn fixed_context(model: &ModelSpec) -> Option<usize> {
    model.gpt_form()?.learned_positions.then_some(model.max_position_embeddings)
}
