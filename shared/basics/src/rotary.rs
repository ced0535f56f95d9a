//! Frequencies of rotary position embeddings.

/// Inverse frequencies of rotary position embeddings (arXiv 2104.09864), and the factors on their
/// cosines and sines.
#[derive(Clone, Debug, PartialEq)]
pub struct Frequencies {
    /// Angle per position of each pair; 0 for a pair that does not turn. `[rotary_dim / 2]`.
    pub inverse: Vec<f32>,
    /// Frequencies of sequences that are longer than this number of tokens, if they differ
    /// (LongRoPE).
    pub long_context: Option<(usize, Vec<f32>)>,
    /// Factor applied to cosines and sines.
    pub amplitude: f32,
    /// `(β, n)` of a further factor `1 + β · ln(1 + ⌊position / n⌋)`, if any.
    pub growth: Option<(f32, usize)>,
    /// Elements per head, of which the first `rotary_dim` turn.
    pub head_dim: usize,
}

impl Frequencies {
    /// Returns the frequencies for a sequence of `tokens` tokens.
    #[must_use]
    pub fn for_length(&self, tokens: usize) -> &[f32] {
        match &self.long_context {
            Some((original, beyond)) if tokens > *original => beyond,
            _ => &self.inverse,
        }
    }

    /// Returns the factor on the cosines and sines of `position`.
    #[must_use]
    pub fn amplitude_at(&self, position: usize) -> f32 {
        let growth = |(beta, every): (f32, usize)| 1.0 + beta * ((position / every) as f32).ln_1p();
        self.amplitude * self.growth.map_or(1.0, growth)
    }
}
