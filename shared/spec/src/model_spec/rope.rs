//! Scaling of rotary frequencies.

use serde::{Deserialize, Serialize};

/// Scaling of rotary frequencies for contexts longer than the pre-training context.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "rope_type", rename_all = "snake_case")]
pub enum RopeScaling {
    /// All frequencies are divided by `factor`.
    Linear {
        /// Ratio of the new to the original context length.
        factor: f64,
    },
    /// Llama 3.1's method: long wavelengths are divided by `factor`, short ones are unchanged, with
    /// a smooth transition between them. Reference: `_compute_llama3_parameters` in transformers'
    /// `modeling_rope_utils`.
    Llama3 {
        /// Ratio of the new to the original context length.
        factor: f64,
        /// Wavelengths above `original / low_freq_factor` are scaled fully.
        low_freq_factor: f64,
        /// Wavelengths below `original / high_freq_factor` are unchanged.
        high_freq_factor: f64,
        /// Context length of pre-training.
        original_max_position_embeddings: usize,
    },
    /// LongRoPE (arXiv 2402.13753), used by Phi-3 models with long contexts. Each frequency has two
    /// factors, for sequences within and beyond the original context, and queries and keys are
    /// scaled.
    #[serde(rename = "longrope")]
    LongRope {
        /// Divisors of the frequencies for sequences within the original context.
        short_factor: Vec<f64>,
        /// Divisors of the frequencies for longer sequences.
        long_factor: Vec<f64>,
        /// Context length of pre-training.
        original_max_position_embeddings: usize,
        /// Factor on rotated queries and keys. The default is `√(1 + ln s / ln original)`, where
        /// `s` is the ratio of the context lengths.
        attention_factor: f64,
    },
    /// YaRN (arXiv 2309.00071): slow pairs are divided by `factor`, fast ones are unchanged, with a ramp
    /// between them, and queries and keys are scaled.
    Yarn {
        /// Ratio of the new to the original context length.
        factor: f64,
        /// Context length of pre-training.
        original_max_position_embeddings: usize,
        /// Pairs that turn more often than this in the original context are unchanged.
        beta_fast: f64,
        /// Pairs that turn less often than this are scaled fully.
        beta_slow: f64,
        /// Whether the ends of the ramp are rounded outwards to whole pairs.
        truncate: bool,
        /// Factor on rotated queries and keys.
        attention_factor: f64,
    },
    /// Only the fastest pairs turn (p-RoPE, arXiv 2410.06205).
    Proportional {
        /// Fraction of the pairs that turn.
        #[serde(rename = "partial_rotary_factor")]
        fraction: f64,
        /// Divisor of their frequencies.
        factor: f64,
    },
}

impl RopeScaling {
    /// Returns the factor on rotated queries and keys that YaRN recommends for its `factor`.
    #[must_use]
    pub fn yarn_amplitude(factor: f64) -> f64 {
        0.1 * factor.max(1.0).ln() + 1.0
    }
}
