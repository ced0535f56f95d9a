//! Entropy of the softmax of each row of logits, in nats.

use rayon::prelude::*;

use crate::Result;
use crate::ops::cpu_math::exp::exp;
use crate::ops::reduce::max;
use crate::tensor::Tensor;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{edit, view};

/// Number of partial sums of a row.
const LANES: usize = 16;

pub(crate) fn forward(logits: &Tensor) -> Result<Vec<f64>> {
    let (_, vocab) = logits.dims2()?;
    Ok(view(logits)?.par_chunks_exact(vocab).map(|row| measure(row).1).collect())
}

pub(crate) fn backward(logits: &Tensor, dentropies: &[f64]) -> Result<()> {
    let (_, vocab) = logits.dims2()?;
    edit(logits, |logits| {
        logits.par_chunks_exact_mut(vocab).zip(dentropies).for_each(|(row, dentropy)| {
            let (log_sum_exp, entropy) = measure(row);
            differentiate(row, log_sum_exp as f32, entropy as f32, *dentropy as f32);
        });
    })
}

simd_dispatch! {
    /// Returns the log-sum-exp and the entropy of a row.
    fn measure(row: &[f32]) -> (f64, f64) {
        let max = max(row);
        let (mut sums, mut moments) = ([0f32; LANES], [0f32; LANES]);
        let mut add = |lane: usize, logit: f32| {
            let weight = exp(logit - max);
            sums[lane] += weight;
            moments[lane] += weight * (logit - max);
        };
        let (chunks, rest) = row.as_chunks::<LANES>();
        for chunk in chunks {
            chunk.iter().enumerate().for_each(|(lane, logit)| add(lane, *logit));
        }
        rest.iter().enumerate().for_each(|(lane, logit)| add(lane, *logit));
        let [sum, moment] = [sums, moments].map(|lanes| lanes.map(f64::from).iter().sum::<f64>());
        (f64::from(max) + sum.ln(), sum.ln() - moment / sum)
    }
}

simd_dispatch! {
    /// Replaces each logit by `−dentropy · p · (ln p + entropy)`.
    fn differentiate(row: &mut [f32], log_sum_exp: f32, entropy: f32, dentropy: f32) {
        for logit in row.iter_mut() {
            let logp = *logit - log_sum_exp;
            *logit = -dentropy * exp(logp) * (logp + entropy);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tensor::Device;

    /// Computes the entropy by its definition, in f64.
    fn reference(row: &[f64]) -> f64 {
        let sum: f64 = row.iter().map(|logit| logit.exp()).sum();
        row.iter().map(|logit| -logit.exp() / sum * (logit - sum.ln())).sum()
    }

    #[test]
    fn entropy_and_its_gradient_follow_the_definition() {
        for vocab in [5, 37, 151_936] {
            let row: Vec<f32> = (0..vocab).map(|at| 9.0 * (at as f32 * 0.37).sin()).collect();
            let exact: Vec<f64> = row.iter().map(|logit| f64::from(*logit)).collect();
            let logits = Tensor::from_vec(row, (1, vocab), &Device::Cpu).unwrap();
            assert!((forward(&logits).unwrap()[0] - reference(&exact)).abs() < 5e-5);
            backward(&logits, &[0.5]).unwrap();
            for (at, found) in view(&logits).unwrap().iter().enumerate().take(5) {
                let [up, down] = [1e-3, -1e-3].map(|step| {
                    let mut moved = exact.clone();
                    moved[at] += step;
                    reference(&moved)
                });
                let expected = 0.5 * (up - down) / 2e-3;
                assert!((f64::from(*found) - expected).abs() < 1e-9 + 1e-3 * expected.abs());
            }
        }
    }
}
