//! Frequencies of rotary position embeddings. Reference: transformers' `modeling_rope_utils`.

use fleetune_basics::Frequencies;

use super::{ModelSpec, RopeScaling};

impl ModelSpec {
    /// Returns the frequencies of layers without a local RoPE.
    #[must_use]
    pub fn frequencies(&self) -> Frequencies {
        self.frequencies_of(self.rope_theta, self.rope_scaling.as_ref())
    }

    /// Returns the frequencies of layers with a local RoPE, if the model has such layers.
    #[must_use]
    pub fn local_frequencies(&self) -> Option<Frequencies> {
        Some(self.frequencies_of(self.rope_local_base_freq?, None))
    }

    fn frequencies_of(&self, theta: f64, scaling: Option<&RopeScaling>) -> Frequencies {
        let half = self.rotary_dim() / 2;
        let plain: Vec<f64> = (0..half).map(|i| theta.powf(-(i as f64) / half as f64)).collect();
        let divided = |factors: &[f64]| {
            plain.iter().zip(factors).map(|(inverse, factor)| (inverse / factor) as f32).collect()
        };
        let (inverse, long_context, amplitude) = match scaling {
            Some(RopeScaling::LongRope {
                short_factor,
                long_factor,
                original_max_position_embeddings: original,
                attention_factor,
            }) => {
                let long_context = Some((*original, divided(long_factor)));
                (divided(short_factor), long_context, *attention_factor)
            }
            scaling => {
                let inverse = plain.iter().map(|f| scaled_frequency(*f, scaling) as f32);
                (inverse.collect(), None, 1.0)
            }
        };
        let (amplitude, head_dim) = (amplitude as f32, self.head_dim);
        Frequencies { inverse, long_context, amplitude, growth: None, head_dim }
    }
}

fn scaled_frequency(frequency: f64, scaling: Option<&RopeScaling>) -> f64 {
    match scaling {
        None | Some(RopeScaling::LongRope { .. }) => frequency,
        Some(RopeScaling::Linear { factor }) => frequency / factor,
        Some(RopeScaling::Llama3 {
            factor,
            low_freq_factor,
            high_freq_factor,
            original_max_position_embeddings,
        }) => {
            let original = *original_max_position_embeddings as f64;
            let wavelength = 2.0 * std::f64::consts::PI / frequency;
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
