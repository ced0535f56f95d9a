//! Settings of a PyTorch run that are not part of a recipe.

use serde::{Deserialize, Serialize};

use super::GpuClass;

/// Implementation of attention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attention {
    /// Keeps matrices of scores: in f32 from the softmax, and in the compute dtype for the GEMM.
    Eager,
    /// `scaled_dot_product_attention`, after repeating the heads of keys and values.
    #[default]
    Sdpa,
    /// FlashAttention 2, which does not repeat shared heads.
    Flash,
}

/// Configuration of a PyTorch run in addition to its recipe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TorchSetting {
    /// Implementation of attention.
    pub attention: Attention,
    /// `true` if the base is a 4-bit GPTQ model.
    pub gptq: bool,
    /// Class of the GPU, which determines the size of the context.
    pub family: GpuClass,
}
