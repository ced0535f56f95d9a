//! Operations with a recurrent state of fixed size.

/// Tokens between two states that the backward pass of a recurrence keeps.
pub const RECURRENCE_CHUNK_TOKENS: usize = 64;

/// An operation whose output for a token depends on the earlier tokens of its sequence through a
/// state, which starts at zero. Inputs and the output have one row per token. σ is the sigmoid.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Recurrence {
    /// Depthwise causal convolution: `y[t] = Σ_j w[j] · x[t − (kernel − 1 − j) · dilation] + bias`.
    ///
    /// Input: `x`, `channels` wide. Parameters: `w` (`[channels, 1, kernel]`), and optionally `bias`
    /// (`[channels]`).
    Convolution {
        /// Width of input and output.
        channels: usize,
        /// Tokens that an output reads.
        kernel: usize,
        /// Distance between these tokens.
        dilation: usize,
        /// Whether SiLU is applied to the output.
        silu: bool,
    },
    /// Gated delta rule (arXiv 2412.06464). Each value head has a state `S` (`[key_dim, value_dim]`):
    /// `S ← e^g · S`, `S ← S + β · k · (v − Sᵀk)ᵀ`, `y = Sᵀq`, with `β = σ(b)` and
    /// `g = −exp(A_log) · softplus(a + dt_bias)`. Each head of `q` and `k` is first divided by
    /// `√(Σx² + 10⁻⁶)`, and `q` also by `√key_dim`. A key head serves consecutive value heads.
    ///
    /// Inputs: `[q | k | v]`, `a` and `b` (both `value_heads` wide). Parameters: `A_log` and
    /// `dt_bias` (both `[value_heads]`).
    DeltaRule {
        /// Heads of `q` and `k`; divides `value_heads`.
        key_heads: usize,
        /// Heads of `v` and of the output.
        value_heads: usize,
        /// Width of a head of `q` and `k`.
        key_dim: usize,
        /// Width of a head of `v`.
        value_dim: usize,
    },
    /// Selective state space of Mamba 2 (arXiv 2405.21060). Each head has a state `H`
    /// (`[head_dim, state_dim]`): `H ← e^(Δ·A) · H + Δ · x · Bᵀ`, `y = H · C + D · x`, with
    /// `A = −exp(A_log)` and `Δ = softplus(dt + dt_bias)` clamped to `step_limits`. A group of `B` and
    /// `C` serves consecutive heads.
    ///
    /// Inputs: `[x | B | C]` and `dt` (`heads` wide). Parameters: `A_log`, `dt_bias` and `D` (all
    /// `[heads]`).
    StateSpace {
        /// Heads of `x` and of the output.
        heads: usize,
        /// Width of a head.
        head_dim: usize,
        /// Groups of `B` and of `C`; divides `heads`.
        groups: usize,
        /// Width of a group.
        state_dim: usize,
        /// Smallest and largest `Δ`; the largest may be infinite.
        step_limits: [f64; 2],
    },
}

impl Recurrence {
    /// Returns the width of each input.
    #[must_use]
    pub fn input_widths(&self) -> Vec<usize> {
        let out = self.output_width();
        match *self {
            Self::Convolution { .. } => vec![out],
            Self::DeltaRule { key_heads, value_heads, key_dim, .. } => {
                vec![2 * key_heads * key_dim + out, value_heads, value_heads]
            }
            Self::StateSpace { heads, groups, state_dim, .. } => {
                vec![out + 2 * groups * state_dim, heads]
            }
        }
    }

    /// Returns the width of the output.
    #[must_use]
    pub fn output_width(&self) -> usize {
        match *self {
            Self::Convolution { channels, .. } => channels,
            Self::DeltaRule { value_heads, value_dim, .. } => value_heads * value_dim,
            Self::StateSpace { heads, head_dim, .. } => heads * head_dim,
        }
    }

    /// Returns the f32 elements in the state of one sequence.
    #[must_use]
    pub fn state_elements(&self) -> usize {
        let depth = match *self {
            Self::Convolution { kernel, dilation, .. } => (kernel - 1) * dilation,
            Self::DeltaRule { key_dim, .. } => key_dim,
            Self::StateSpace { state_dim, .. } => state_dim,
        };
        depth * self.output_width()
    }
}
