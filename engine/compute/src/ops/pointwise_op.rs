//! The functions of single elements in ungated MLPs and vision towers.

/// A function that is applied to each element of a tensor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pointwise {
    /// The tanh form of GELU (arXiv 1606.08415).
    GeluTanh,
    /// `x · Φ(x)` with the normal distribution `Φ`, exact to 10⁻⁶.
    Gelu,
    /// `x` within the bounds, which may be infinite. As in `torch.clamp`, a NaN stays a NaN and the
    /// gradient passes at the bounds.
    Clamp { min: f32, max: f32 },
}
