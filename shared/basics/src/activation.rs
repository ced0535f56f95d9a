//! Functions that kernels apply to each number.

use serde::{Deserialize, Serialize};

/// Activation function of the MLP's gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activation {
    /// `x · sigmoid(x)`, used by SwiGLU.
    Silu,
    /// `x · (1 + tanh(√(2/π) · (x + 0.044715 · x³))) / 2`, used by Gemma's GeGLU.
    GeluTanh,
}

/// Function `f` of a gate `g` that multiplies values `x`: `f(g) · x`. Without values the result is
/// `f(g)`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Gate {
    /// `g`.
    Identity,
    /// `σ(g)`.
    Sigmoid,
    /// `g · σ(g)`.
    Silu,
    /// `max(g, 0)²` (arXiv 2109.08668).
    SquaredRelu,
    /// `σ(sign(g) · √max(|g|, 10⁻⁶))`, the gate of Qwen4's n-gram embeddings.
    SigmoidOfRoot,
    /// gpt-oss' SwiGLU, which also changes the values: `g' · σ(alpha · g') · (x' + 1)` with
    /// `g' = min(g, limit)` and `x'` clamped to `±limit`.
    ClampedSwiglu {
        /// Slope of the sigmoid.
        alpha: f64,
        /// Bound of gates and values.
        limit: f64,
    },
}
