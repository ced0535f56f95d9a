//! Settings for the choice of tokens, which the backend carries out.

use std::ops::RangeInclusive;

use fleetune_compute::ops::sampling::{Filters, Penalties};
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

    /// Returns bias and penalties before the first token of an answer to `prompt`.
    pub(super) fn penalties(&self, prompt: &[u32]) -> Penalties {
        let sizes = [self.repetition_penalty, self.frequency_penalty, self.presence_penalty];
        Penalties::new(&self.logit_bias, sizes, prompt)
    }

    pub(super) fn filters(&self) -> Filters {
        Filters::new(self.temperature as f32, self.top_k, self.top_p, self.min_p)
    }

    /// Returns the random number for the token that follows `generated` tokens.
    pub(super) fn uniform(&self, generated: usize) -> f64 {
        let mut rng = ChaCha12Rng::seed_from_u64(self.seed);
        rng.set_stream(self.choice);
        // An f64 takes two words.
        rng.set_word_pos(2 * generated as u128);
        rng.random()
    }

    /// Returns the token that follows `generated` tokens, as [`Filters::draw`] does.
    #[cfg(test)]
    pub(crate) fn draw(&self, logits: &[f32], generated: usize) -> Option<u32> {
        self.filters().draw(logits, self.uniform(generated))
    }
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
        let mut penalties = sampling.penalties(&[0, 1]);
        penalties.push(2);
        penalties.push(2);
        penalties.apply(&mut logits);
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
}
