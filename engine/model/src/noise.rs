//! Random numbers of a training pass, seeded by its position in the run.

use fleetune_compute::ops::{Backend, DropoutMask, Span};
use fleetune_compute::tensor::Tensor;

use crate::Result;

/// Position in a run. Two passes at the same position draw the same random numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DropoutState {
    /// Seed of the run.
    pub seed: u64,
    /// Current optimizer step, from 1.
    pub step: u64,
    /// Micro-batch within the step, from 0.
    pub micro_batch: u64,
}

/// Separates the random numbers of dropout from those of NEFTune at the same position.
const DROPOUT: u64 = u64::from_le_bytes(*b"dropout\0");
const NEFTUNE: u64 = u64::from_le_bytes(*b"neftune\0");

impl DropoutState {
    /// Returns the position of the vision tower in this pass. Its layers have numbers that the text
    /// model's have too, so it takes a micro-batch that no step has.
    pub(crate) fn of_tower(self) -> Self {
        Self { micro_batch: !self.micro_batch, ..self }
    }

    /// Returns the mask that drops elements with probability `p` in the layer number `layer` of the
    /// model.
    pub(crate) fn dropout(self, layer: u64, p: f64) -> DropoutMask {
        DropoutMask::new(self.key(DROPOUT), layer, p)
    }

    /// Adds NEFTune's noise (arXiv 2310.05914) to `x` (`[tokens, H]`), the embeddings of the
    /// queries of `spans`. The noise is uniform within ±`alpha / √(tokens · H)` of the example.
    /// `tokens` is the example's own length, as in the paper; transformers includes padding. A
    /// prefix shared by several examples has the noise of the first one.
    pub(crate) fn on_embeddings(
        self,
        ops: &dyn Backend,
        alpha: f64,
        x: &Tensor,
        spans: &[Span],
    ) -> Result<()> {
        let width = x.dim(1)?;
        let mut reach = vec![0.0; x.dim(0)?];
        for span in spans {
            reach[span.q.clone()].fill((alpha / ((span.keys() * width) as f64).sqrt()) as f32);
        }
        ops.add_noise(x, self.key(NEFTUNE), &reach)
    }

    fn key(self, purpose: u64) -> [u8; 32] {
        let mut key = [0; 32];
        let parts = [self.seed, self.step, self.micro_batch, purpose];
        for (part, number) in key.as_chunks_mut::<8>().0.iter_mut().zip(parts) {
            part.copy_from_slice(&number.to_le_bytes());
        }
        key
    }
}

#[cfg(test)]
mod tests {
    use fleetune_compute::tensor::{DType, Device};

    use fleetune_compute::ops::F32Cpu;

    use super::*;

    const NOISE: DropoutState = DropoutState { seed: 42, step: 3, micro_batch: 1 };

    fn added(noise: DropoutState) -> Vec<f32> {
        let x = Tensor::zeros((60, 64), DType::F32, &Device::Cpu).unwrap();
        let spans = [Span::causal(0..10), Span::causal(10..60)];
        noise.on_embeddings(&F32Cpu, 5.0, &x, &spans).unwrap();
        x.flatten_all().unwrap().to_vec1().unwrap()
    }

    #[test]
    fn neftune_noise_scales_with_example_length() {
        let noise = added(NOISE);
        let (short, long) = noise.split_at(10 * 64);
        for (elements, tokens) in [(short, 10.0_f32), (long, 50.0)] {
            let reach = 5.0 / (tokens * 64.0).sqrt();
            let largest = elements.iter().fold(0.0, |max: f32, n| max.max(n.abs()));
            assert!(largest <= reach && largest > 0.98 * reach, "{largest} of {reach}");
            let mean = elements.iter().sum::<f32>() / elements.len() as f32;
            assert!(mean.abs() < 0.1 * reach, "{mean}");
            // The standard deviation of a uniform distribution is its half-width over √3.
            let square = elements.iter().map(|n| n * n).sum::<f32>() / elements.len() as f32;
            assert!((square.sqrt() * 3f32.sqrt() / reach - 1.0).abs() < 0.05);
        }
    }

    #[test]
    fn every_micro_batch_has_its_own_and_always_the_same() {
        let noise = added(NOISE);
        assert_eq!(noise, added(NOISE));
        for other in [
            DropoutState { seed: 43, ..NOISE },
            DropoutState { step: 4, ..NOISE },
            DropoutState { micro_batch: 0, ..NOISE },
            NOISE.of_tower(),
        ] {
            assert_ne!(noise, added(other));
        }
    }
}
