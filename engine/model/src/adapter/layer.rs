//! Tensors of an adapter for one module.

use fleetune_compute::tensor::Tensor;

/// `W + s·B·A`. With magnitudes (DoRA, arXiv 2402.09353), each row of the sum is scaled to its
/// magnitude.
#[derive(Clone, Debug)]
pub struct LoraLayer {
    /// `[r, in]`; `[r, vocabulary]` for an embedding; `[E·r, in]` for `E` experts.
    pub a: Tensor,
    /// `[out, r]`; `[hidden, r]` for an embedding, whose weight is the transpose of B·A; `[E·out, r]`
    /// for `E` experts.
    pub b: Tensor,
    /// `[out]`, added to the output of B.
    pub bias: Option<Tensor>,
    /// `[out]`, for DoRA. A new adapter has none; attaching it sets them to the norms of the base's
    /// rows.
    pub magnitude: Option<Tensor>,
    /// `s`.
    pub scaling: f64,
    /// `true` if the module is an embedding.
    pub embedding: bool,
}

/// `l ⊙ (W·x + b)`, or `W·(l ⊙ x) + b` in feed-forward layers.
#[derive(Clone, Debug)]
pub struct ScaleLayer {
    /// `[out, 1]`, or `[1, in]` in feed-forward layers, as in PEFT.
    pub scale: Tensor,
    /// `true` if the input is scaled instead of the output.
    pub feedforward: bool,
}

/// Adapter of one module. All tensors are f32.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one per adapted matrix")]
pub enum Layer {
    /// LoRA, arXiv 2106.09685.
    Lora(LoraLayer),
    /// IA³: a scale for each input or output, arXiv 2205.05638.
    Scale(ScaleLayer),
}
