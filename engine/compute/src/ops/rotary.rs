//! Angles of rotary position embeddings.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use fleetune_shared::{ModelSpec, RopeScaling};

use crate::Result;
use crate::gpu::Gpu;
use crate::tensor::GpuTensor;

/// Direction of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RopeDirection {
    /// The forward pass.
    Forward,
    /// The inverse rotation, which is the transpose and therefore the gradient.
    Inverse,
}

/// Inverse frequencies of a model's rotary position embeddings. Reference: transformers'
/// `modeling_rope_utils`.
#[derive(Clone, Debug)]
pub struct Frequencies {
    /// `theta^(−2i / rotary_dim)` with the scaling of the model; `[rotary_dim / 2]`.
    pub inverse: Vec<f32>,
    /// Frequencies of sequences that are longer than this number of tokens, if they differ
    /// (LongRoPE).
    long_context: Option<(usize, Vec<f32>)>,
    /// Factor applied to cosines and sines.
    amplitude: f32,
    head_dim: usize,
}

impl Frequencies {
    /// Returns the frequencies of layers without a local RoPE.
    #[must_use]
    pub fn of(spec: &ModelSpec) -> Self {
        let plain = unscaled(spec, spec.rope_theta);
        let divided = |factors: &[f64]| {
            plain.iter().zip(factors).map(|(inverse, factor)| (inverse / factor) as f32).collect()
        };
        let (inverse, long_context, amplitude) = match &spec.rope_scaling {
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
                let inverse = plain.iter().map(|f| scaled_frequency(*f, scaling.as_ref()) as f32);
                (inverse.collect(), None, 1.0)
            }
        };
        Self { inverse, long_context, amplitude: amplitude as f32, head_dim: spec.head_dim }
    }

    /// Returns the frequencies of layers for which [`ModelSpec::has_local_rope`] is `true`, if the
    /// model has such layers.
    #[must_use]
    pub fn local(spec: &ModelSpec) -> Option<Self> {
        let theta = spec.rope_local_base_freq?;
        let inverse = unscaled(spec, theta).into_iter().map(|f| f as f32).collect();
        Some(Self { inverse, long_context: None, amplitude: 1.0, head_dim: spec.head_dim })
    }

    /// Returns the frequencies for a sequence of `tokens` tokens.
    fn for_length(&self, tokens: usize) -> &[f32] {
        match &self.long_context {
            Some((original, beyond)) if tokens > *original => beyond,
            _ => &self.inverse,
        }
    }
}

fn unscaled(spec: &ModelSpec, theta: f64) -> Vec<f64> {
    let half = spec.rotary_dim() / 2;
    (0..half).map(|i| theta.powf(-(i as f64) / half as f64)).collect()
}

/// Cosines and sines of the angles of every token.
#[derive(Clone, Debug)]
pub struct Rotary {
    /// `[tokens, half]`.
    pub cos: Vec<f32>,
    /// `[tokens, half]`.
    pub sin: Vec<f32>,
    /// Half of the rotated elements, which are the first of each head.
    pub half: usize,
    /// Elements per head.
    pub head_dim: usize,
    /// Copies of `cos` and `sin` on a GPU.
    uploaded: OnceLock<[GpuTensor; 2]>,
}

impl Rotary {
    /// Creates the angles from their cosines and sines, `[tokens, half]`.
    #[must_use]
    pub fn of(cos: Vec<f32>, sin: Vec<f32>, half: usize, head_dim: usize) -> Self {
        Self { cos, sin, half, head_dim, uploaded: OnceLock::new() }
    }

    /// Returns cosines and sines on `gpu`, which must be the same in every call.
    pub(super) fn on_gpu(&self, gpu: &Arc<Gpu>) -> Result<&[GpuTensor; 2]> {
        if let Some(uploaded) = self.uploaded.get() {
            return Ok(uploaded);
        }
        let upload = |angles: &[f32]| GpuTensor::upload(gpu, angles, angles.len());
        let uploaded = [upload(&self.cos)?, upload(&self.sin)?];
        Ok(self.uploaded.get_or_init(|| uploaded))
    }

    /// Computes the angles of concatenated examples, each given by the positions of its tokens.
    ///
    /// The angle is an f32 product, as in transformers' `LlamaRotaryEmbedding`. A more exact angle
    /// would differ from the one in pretraining at long distances.
    ///
    /// The frequencies of a LongRoPE model depend on the length of each example. transformers uses
    /// the longest example of the batch instead. Here an example does not depend on the others it
    /// is packed with.
    pub fn new(frequencies: &Frequencies, examples: impl Iterator<Item = Range<usize>>) -> Self {
        Self::of_parts(frequencies, examples.map(|positions| (positions.clone(), positions.end)))
    }

    /// Computes the angles as [`Self::new`] does, for parts of sequences: the positions of each
    /// part, and the length of its sequence.
    pub fn of_parts(
        frequencies: &Frequencies,
        parts: impl Iterator<Item = (Range<usize>, usize)>,
    ) -> Self {
        let (mut cos, mut sin) = (Vec::new(), Vec::new());
        for (positions, length) in parts {
            let inverse = frequencies.for_length(length);
            for position in positions {
                for frequency in inverse {
                    let (s, c) = f64::from(position as f32 * frequency).sin_cos();
                    cos.push(c as f32 * frequencies.amplitude);
                    sin.push(s as f32 * frequencies.amplitude);
                }
            }
        }
        Self::of(cos, sin, frequencies.inverse.len(), frequencies.head_dim)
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
