//! Frequencies of rotary position embeddings. Reference: transformers' `modeling_rope_utils`.

use std::f64::consts::TAU;

use fleetune_basics::Frequencies;

use super::{ModelSpec, RopeScaling};

/// Rotary position embeddings of one kind of head.
#[derive(Clone, Debug, PartialEq)]
pub struct Rope {
    /// Base of the frequencies.
    pub theta: f64,
    /// Scaling of the frequencies, if any.
    pub scaling: Option<RopeScaling>,
    /// Elements per head.
    pub head_dim: usize,
    /// The first of them that are rotated.
    pub rotary_dim: usize,
    /// See [`Frequencies::growth`].
    pub growth: Option<(f64, usize)>,
    /// Number of consecutive tokens that all get the position of the first of them; usually 1.
    pub group_tokens: usize,
}

impl ModelSpec {
    /// Returns the frequencies of layers without a local RoPE.
    #[must_use]
    pub fn frequencies(&self) -> Frequencies {
        self.rope(false, self.head_dim).frequencies()
    }

    /// Returns the rotary embeddings of heads of this width, in layers with a `local` RoPE or without.
    pub(super) fn rope(&self, local: bool, head_dim: usize) -> Rope {
        let (theta, scaling) = match self.rope_local_base_freq.filter(|_| local) {
            Some(theta) => (theta, None),
            None => (self.rope_theta, self.rope_scaling.clone()),
        };
        let rotary_dim = (head_dim as f64 * self.partial_rotary_factor) as usize;
        Rope { theta, scaling, head_dim, rotary_dim, growth: None, group_tokens: 1 }
    }
}

impl Rope {
    /// Computes the frequencies.
    #[must_use]
    pub fn frequencies(&self) -> Frequencies {
        let (theta, half) = (self.theta, self.rotary_dim / 2);
        let plain: Vec<f64> = (0..half).map(|i| theta.powf(-(i as f64) / half as f64)).collect();
        let divided = |factors: &[f64]| {
            plain.iter().zip(factors).map(|(inverse, factor)| (inverse / factor) as f32).collect()
        };
        let (inverse, long_context, amplitude) = match self.scaling.as_ref() {
            Some(RopeScaling::LongRope {
                short_factor,
                long_factor,
                original_max_position_embeddings: original,
                attention_factor,
            }) => {
                let long_context = Some((*original, divided(long_factor)));
                (divided(short_factor), long_context, *attention_factor)
            }
            Some(RopeScaling::Yarn {
                factor,
                original_max_position_embeddings: original,
                beta_fast,
                beta_slow,
                truncate,
                attention_factor,
            }) => {
                // The pair that turns this often in the original context.
                let pair =
                    |turns: f64| half as f64 * (*original as f64 / (TAU * turns)).ln() / theta.ln();
                let (low, high) = (pair(*beta_fast), pair(*beta_slow));
                let (low, high) = if *truncate { (low.floor(), high.ceil()) } else { (low, high) };
                let (low, high) = (low.max(0.0), high.min(self.rotary_dim as f64 - 1.0));
                let length = if low == high { 0.001 } else { high - low };
                let ramped = |(frequency, index): (&f64, u32)| {
                    let ramp = ((f64::from(index) - low) / length).clamp(0.0, 1.0);
                    (frequency * (1.0 - ramp) + frequency / factor * ramp) as f32
                };
                (plain.iter().zip(0..).map(ramped).collect(), None, *attention_factor)
            }
            Some(RopeScaling::Proportional { fraction, factor }) => {
                let turning = (fraction * self.rotary_dim as f64 / 2.0) as usize;
                let of = |index: usize| {
                    if index < turning { (plain[index] / factor) as f32 } else { 0.0 }
                };
                ((0..half).map(of).collect(), None, 1.0)
            }
            scaling => {
                let inverse = plain.iter().map(|f| scaled_frequency(*f, scaling) as f32);
                (inverse.collect(), None, 1.0)
            }
        };
        let (amplitude, head_dim) = (amplitude as f32, self.head_dim);
        let growth = self.growth.map(|(beta, every)| (beta as f32, every));
        Frequencies { inverse, long_context, amplitude, growth, head_dim }
    }
}

fn scaled_frequency(frequency: f64, scaling: Option<&RopeScaling>) -> f64 {
    match scaling {
        Some(RopeScaling::Linear { factor }) => frequency / factor,
        Some(RopeScaling::Llama3 {
            factor,
            low_freq_factor,
            high_freq_factor,
            original_max_position_embeddings,
        }) => {
            let original = *original_max_position_embeddings as f64;
            let wavelength = TAU / frequency;
            if wavelength < original / high_freq_factor {
                frequency
            } else if wavelength > original / low_freq_factor {
                frequency / factor
            } else {
                let smooth = (original / wavelength - low_freq_factor)
                    / (high_freq_factor - low_freq_factor);
                (1.0 - smooth) * frequency / factor + smooth * frequency
            }
        }
        _ => frequency,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linear_scaling_slows_every_frequency() {
        let linear = RopeScaling::Linear { factor: 4.0 };
        assert_eq!(scaled_frequency(1.0, Some(&linear)), 0.25);
        assert_eq!(scaled_frequency(1.0, None), 1.0);
    }

    #[test]
    fn llama3_scaling_keeps_the_fast_and_slows_the_slow_without_a_jump() {
        let llama3 = RopeScaling::Llama3 {
            factor: 8.0,
            low_freq_factor: 1.0,
            high_freq_factor: 4.0,
            original_max_position_embeddings: 8192,
        };
        let of = |wavelength: f64| {
            let frequency = 2.0 * std::f64::consts::PI / wavelength;
            scaled_frequency(frequency, Some(&llama3)) / frequency
        };
        assert_eq!((of(100.0), of(9000.0)), (1.0, 0.125));
        assert!((of(2048.001) - 1.0).abs() < 1e-5 && (of(8191.99) - 0.125).abs() < 1e-5);
        assert!(of(4000.0) > of(5000.0));
    }
}
