//! Distribution of the next token, from one row of logits in the host's memory.

use crate::ops::cpu_math::exp::exp;
use crate::ops::reduce::max;
use crate::tensor::simd::simd_dispatch;

/// Number of partial sums.
const LANES: usize = 16;
/// Tokens whose weights are summed together, so that a draw computes few of them again.
const PART: usize = 256;

/// `softmax(logits / temperature)`.
#[derive(Debug)]
pub struct Softmax<'a> {
    logits: &'a [f32],
    max: f32,
    /// Reciprocal of the temperature.
    sharpness: f32,
    /// Sum of the weights `w = exp((logit − max) / temperature)` of each [`PART`].
    parts: Vec<f64>,
    total: f64,
    /// `Σ w ln w`.
    moment: f64,
}

impl<'a> Softmax<'a> {
    /// Computes the distribution. At least one logit is finite, the others may be −∞, and
    /// `temperature` is at least 1e-7.
    #[must_use]
    pub fn new(logits: &'a [f32], temperature: f32) -> Self {
        let (max, sharpness) = (max(logits), temperature.recip());
        let sums = logits.chunks(PART).map(|part| weigh(part, max, sharpness));
        let (parts, moments): (Vec<f64>, Vec<f64>) = sums.unzip();
        let (total, moment) = (parts.iter().sum(), moments.iter().sum());
        Self { logits, max, sharpness, parts, total, moment }
    }

    /// Returns the log-probability of a token, in nats.
    #[must_use]
    pub fn logp(&self, id: u32) -> f64 {
        f64::from((self.logits[id as usize] - self.max) * self.sharpness) - self.total.ln()
    }

    /// Returns the entropy, in nats.
    #[must_use]
    pub fn entropy(&self) -> f64 {
        self.total.ln() - self.moment / self.total
    }

    /// Returns the token at which the cumulative probability exceeds `uniform`, which is in `0..1`.
    #[must_use]
    pub fn draw(&self, uniform: f64) -> u32 {
        let mut left = uniform * self.total;
        let first = PART * find(self.parts.iter().copied(), &mut left);
        let part = self.logits[first..].iter().take(PART);
        let weights = part.map(|logit| f64::from(weight((logit - self.max) * self.sharpness).0));
        (first + find(weights, &mut left)) as u32
    }
}

/// Returns the place of the weight that contains `left`, and subtracts those before it. If rounding
/// leaves `left` beyond all weights, that is the last one above 0.
fn find(weights: impl Iterator<Item = f64>, left: &mut f64) -> usize {
    let mut last = (0, *left);
    for (at, weight) in weights.enumerate().filter(|(_, weight)| *weight > 0.0) {
        last = (at, *left);
        if *left < weight {
            break;
        }
        *left -= weight;
    }
    *left = last.1;
    last.0
}

/// Returns `w = exp(exponent)` and `w ln w`. Both are 0 where `w` is too small for an f32.
#[inline(always)]
fn weight(exponent: f32) -> (f32, f32) {
    let weight = exp(exponent);
    (weight, weight * if exponent > f32::MIN { exponent } else { 0.0 })
}

simd_dispatch! {
    /// Returns the sums of both results of [`weight`].
    fn weigh(logits: &[f32], max: f32, sharpness: f32) -> (f64, f64) {
        let (mut sums, mut moments) = ([0f32; LANES], [0f32; LANES]);
        let (chunks, rest) = logits.as_chunks::<LANES>();
        let mut last = [f32::NEG_INFINITY; LANES];
        last[..rest.len()].copy_from_slice(rest);
        for chunk in chunks.iter().chain((!rest.is_empty()).then_some(&last)) {
            for lane in 0..LANES {
                let (weight, moment) = weight((chunk[lane] - max) * sharpness);
                sums[lane] += weight;
                moments[lane] += moment;
            }
        }
        (sums.map(f64::from).iter().sum(), moments.map(f64::from).iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_follow_the_cumulative_probabilities() {
        let logit = |at: usize| match at % 7 {
            0 => f32::NEG_INFINITY,
            _ => 4.0 * (at as f32 * 0.37).sin(),
        };
        let logits: Vec<f32> = (0..1002).map(logit).collect();
        let weights: Vec<f64> = logits.iter().map(|it| (f64::from(*it) / 0.7).exp()).collect();
        let (softmax, total) = (Softmax::new(&logits, 0.7), weights.iter().sum::<f64>());
        let (mut before, mut entropy) = (0.0, 0.0);
        for (id, p) in (0..).zip(weights.iter().map(|it| it / total)).filter(|(_, p)| *p > 0.0) {
            assert!((softmax.logp(id) - p.ln()).abs() < 1e-5);
            assert!(p < 1e-5 || softmax.draw(before + p / 2.0) == id);
            before += p;
            entropy -= p * p.ln();
        }
        assert!((softmax.entropy() - entropy).abs() < 1e-5);
        assert_eq!([0.0, 1.0].map(|uniform| softmax.draw(uniform)), [1, 1000]);
    }
}
