//! Choice of a token from its logits.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use fleetune_compute::ops::Softmax;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;

use crate::{EngineError, Result};

/// Sampling settings, with the names of OpenAI's API and vLLM. They apply in this order: bias,
/// penalties, temperature, `top_k`, `top_p`, `min_p`.
#[derive(Clone, Debug, PartialEq)]
pub struct Sampling {
    /// Divisor of the logits; 0 selects the most likely token.
    pub temperature: f64,
    /// Samples from this many of the most likely tokens.
    pub top_k: Option<usize>,
    /// Samples from the smallest set of most likely tokens with at least this total probability, in
    /// (0, 1].
    pub top_p: Option<f64>,
    /// Samples from the tokens that have at least this share of the largest probability.
    pub min_p: Option<f64>,
    /// Subtracted from a logit for each time that its token was generated.
    pub frequency_penalty: f64,
    /// Subtracted from a logit if its token was generated.
    pub presence_penalty: f64,
    /// Divides a positive logit, and multiplies a negative one, if its token is in the prompt or was
    /// generated (arXiv 1909.05858).
    pub repetition_penalty: f64,
    /// Added to the logits of these tokens.
    pub logit_bias: Vec<(u32, f32)>,
    /// With `choice` and the number of generated tokens, it determines each random draw.
    pub seed: u64,
    /// Number of the answer among those to one prompt.
    pub choice: u64,
}

impl Default for Sampling {
    fn default() -> Self {
        Self {
            temperature: 0.0,
            top_k: None,
            top_p: None,
            min_p: None,
            frequency_penalty: 0.0,
            presence_penalty: 0.0,
            repetition_penalty: 1.0,
            logit_bias: Vec::new(),
            seed: 0,
            choice: 0,
        }
    }
}

fn refuse(key: &str, found: &dyn std::fmt::Display, expected: &str) -> Result<()> {
    Err(EngineError::input(format!("`{key}` is {found}, expected {expected}")))
}

fn within(key: &str, found: f64, range: RangeInclusive<f64>) -> Result<()> {
    if range.contains(&found) {
        return Ok(());
    }
    refuse(key, &found, &format!("{} to {}", range.start(), range.end()))
}

impl Sampling {
    /// Returns an error for values out of range.
    pub(crate) fn check(&self) -> Result<()> {
        within("temperature", self.temperature, 0.0..=100.0)?;
        within("min_p", self.min_p.unwrap_or(0.0), 0.0..=1.0)?;
        within("frequency_penalty", self.frequency_penalty, -2.0..=2.0)?;
        within("presence_penalty", self.presence_penalty, -2.0..=2.0)?;
        within("repetition_penalty", self.repetition_penalty, 0.01..=100.0)?;
        for (_, bias) in &self.logit_bias {
            within("logit_bias", f64::from(*bias), -100.0..=100.0)?;
        }
        let in_range = |p: &f64| *p > 0.0 && *p <= 1.0;
        if let Some(p) = self.top_p.filter(|p| !in_range(p)) {
            return refuse("top_p", &p, "more than 0, at most 1");
        }
        if self.top_k == Some(0) {
            return refuse("top_k", &0, "1 or more; leave it out to choose among all tokens");
        }
        Ok(())
    }

    /// Applies bias and penalties. All tokens must have a logit.
    pub(super) fn penalize(&self, logits: &mut [f32], prompt: &[u32], generated: &[u32]) {
        self.logit_bias.iter().for_each(|(id, bias)| logits[*id as usize] += bias);
        let repetition = self.repetition_penalty as f32;
        if (repetition, self.frequency_penalty, self.presence_penalty) == (1.0, 0.0, 0.0) {
            return;
        }
        let mut counts: BTreeMap<u32, u32> = prompt.iter().map(|id| (*id, 0)).collect();
        generated.iter().for_each(|id| *counts.entry(*id).or_default() += 1);
        for (id, count) in counts {
            let logit = &mut logits[id as usize];
            *logit = if *logit > 0.0 { *logit / repetition } else { *logit * repetition };
            let presence = f64::from(count.min(1)) * self.presence_penalty;
            *logit -= (f64::from(count) * self.frequency_penalty + presence) as f32;
        }
    }

    /// Returns the token that follows `generated` tokens. No logit is NaN or +∞. Returns `None` if
    /// all are −∞.
    pub(crate) fn draw(&self, logits: &[f32], generated: usize) -> Option<u32> {
        logits.iter().find(|logit| logit.is_finite())?;
        let temperature = self.temperature as f32;
        // A division by less would overflow.
        if temperature < 1e-7 {
            let most = largest(logits);
            return logits.iter().position(|logit| *logit == most).map(|id| id as u32);
        }
        let mut rng = ChaCha12Rng::seed_from_u64(self.seed);
        rng.set_stream(self.choice);
        // An f64 takes two words.
        rng.set_word_pos(2 * generated as u128);
        let uniform = rng.random::<f64>();
        if (self.top_k, self.top_p, self.min_p) == (None, None, None) {
            return Some(Softmax::new(logits, temperature).draw(uniform));
        }

        let most = largest(logits);
        let mut ids: Vec<u32> = (0..logits.len() as u32).collect();
        if let Some(k) = self.top_k.filter(|k| *k < ids.len()) {
            ids.select_nth_unstable_by(k - 1, descending(logits));
            ids.truncate(k);
        }
        let weight = |id: u32| f64::from((logits[id as usize] - most) / temperature).exp();
        let mut weights: Vec<(u32, f64)> = ids.into_iter().map(|id| (id, weight(id))).collect();
        if let Some(p) = self.top_p {
            keep_nucleus(&mut weights, p, logits);
        }
        let least = self.min_p.unwrap_or(0.0).max(f64::MIN_POSITIVE);
        weights.retain(|(_, weight)| *weight >= least);

        let mut left = uniform * total(&weights);
        let drawn = weights.iter().find(|(_, weight)| {
            left -= weight;
            left < 0.0
        });
        drawn.or(weights.last()).map(|(id, _)| *id)
    }
}

fn total(weights: &[(u32, f64)]) -> f64 {
    weights.iter().map(|(_, weight)| weight).sum()
}

/// Returns the order of tokens from the most likely one on; the lower id comes first among equals.
fn descending(logits: &[f32]) -> impl Fn(&u32, &u32) -> std::cmp::Ordering {
    |a, b| logits[*b as usize].total_cmp(&logits[*a as usize]).then(a.cmp(b))
}

/// Keeps the most likely tokens that have the share `p` of the weights, in descending order.
fn keep_nucleus(weights: &mut Vec<(u32, f64)>, p: f64, logits: &[f32]) {
    let whole = total(weights);
    // Tokens below this weigh less than `1 − p` together, so they need no sorting.
    let least = (1.0 - p) * whole / weights.len() as f64;
    weights.retain(|(_, weight)| *weight >= least.min(1.0));
    weights.sort_unstable_by(|(a, _), (b, _)| descending(logits)(a, b));
    let mut sum = 0.0;
    let before = |(_, weight): &&(u32, f64)| {
        let missing = sum < p * whole;
        sum += weight;
        missing
    };
    let kept = weights.iter().take_while(before).count();
    weights.truncate(kept.max(1));
}

/// Returns the largest of `logits`, which has no NaN.
fn largest(logits: &[f32]) -> f32 {
    // Independent lanes let the compiler use vector instructions.
    let mut lanes = [f32::NEG_INFINITY; 16];
    let (whole, rest) = logits.as_chunks::<16>();
    for logits in whole {
        for (most, logit) in lanes.iter_mut().zip(logits) {
            *most = if *logit > *most { *logit } else { *most };
        }
    }
    lanes.iter().chain(rest).copied().fold(f32::NEG_INFINITY, f32::max)
}

/// Returns `ln Σ exp(logit)`, which turns logits into log-probabilities.
pub(super) fn log_sum_exp(logits: &[f32]) -> f64 {
    let most = largest(logits);
    let sum: f64 = logits.iter().map(|logit| f64::from((logit - most).exp())).sum();
    f64::from(most) + sum.ln()
}

/// Returns the `count` most likely tokens, the best first.
pub(super) fn most_likely(logits: &[f32], count: usize) -> Vec<u32> {
    let mut best: Vec<u32> = Vec::with_capacity(count + 1);
    for id in (0..logits.len() as u32).filter(|_| count > 0) {
        if best.len() < count || logits[id as usize] > logits[best[count - 1] as usize] {
            best.insert(best.partition_point(|other| descending(logits)(other, &id).is_lt()), id);
            best.truncate(count);
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn drawn(sampling: &Sampling, probabilities: &[f32]) -> BTreeSet<u32> {
        let logits: Vec<f32> = probabilities.iter().map(|p| p.ln()).collect();
        (0..500).map(|position| sampling.draw(&logits, position).unwrap()).collect()
    }

    #[test]
    fn filters_keep_the_tokens_that_transformers_keeps() {
        let probabilities = [0.05, 0.4, 0.0, 0.3, 0.15, 0.1];
        let warm = Sampling { temperature: 1.0, ..Sampling::default() };
        for (sampling, expected) in [
            (warm.clone(), &[0, 1, 3, 4, 5][..]),
            (Sampling { top_k: Some(2), ..warm.clone() }, &[1, 3]),
            (Sampling { top_p: Some(0.8), ..warm.clone() }, &[1, 3, 4]),
            (Sampling { top_p: Some(1e-9), ..warm.clone() }, &[1]),
            (Sampling { top_p: Some(1.0), ..warm.clone() }, &[0, 1, 3, 4, 5]),
            (Sampling { min_p: Some(0.2), ..warm.clone() }, &[1, 3, 4, 5]),
            (Sampling { min_p: Some(1.0), ..warm.clone() }, &[1]),
        ] {
            assert!(drawn(&sampling, &probabilities).iter().eq(expected), "{sampling:?}");
        }
        assert_eq!(warm.draw(&[f32::NEG_INFINITY; 3], 0), None);
    }

    #[test]
    fn only_the_repetition_penalty_counts_the_prompt() {
        let sampling = Sampling {
            frequency_penalty: 0.5,
            presence_penalty: 0.25,
            repetition_penalty: 2.0,
            logit_bias: vec![(3, -1.0)],
            ..Sampling::default()
        };
        let mut logits = [4.0, -4.0, 4.0, 4.0];
        sampling.penalize(&mut logits, &[0, 1], &[2, 2]);
        assert_eq!(logits, [2.0, -8.0, 2.0 - 1.25, 3.0]);
    }

    #[test]
    fn choices_draw_independently() {
        let draws = |choice| {
            let sampling = Sampling { temperature: 1.0, choice, ..Sampling::default() };
            (0..20).map(|position| sampling.draw(&[0.0; 50], position)).collect::<Vec<_>>()
        };
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(0), draws(1));
    }

    #[test]
    fn the_most_likely_tokens_come_in_order() {
        assert_eq!(most_likely(&[1.0, 3.0, 2.0, 3.0, 0.0], 3), [1, 3, 2]);
        assert_eq!(most_likely(&[1.0, 3.0], 5), [1, 0]);
        assert!(most_likely(&[1.0], 0).is_empty());
    }
}
