//! Settings of a generation.

use crate::decode::Sampling;

/// Sampling and stop settings. Names and defaults follow transformers' `GenerationConfig`, except
/// for `max_new_tokens`.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Maximum number of new tokens.
    pub max_new_tokens: usize,
    /// Divisor of the logits; 0 selects the most likely token.
    pub temperature: f64,
    /// Samples from the smallest set of most likely tokens with at least this total probability, in
    /// (0, 1].
    pub top_p: Option<f64>,
    /// Samples from this many of the most likely tokens.
    pub top_k: Option<usize>,
    /// Seed of the random number generator.
    pub seed: u64,
    /// Ids that end the text. The result includes them.
    pub stop_ids: Vec<u32>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            max_new_tokens: 256,
            temperature: 0.0,
            top_p: None,
            top_k: None,
            seed: 42,
            stop_ids: Vec::new(),
        }
    }
}

impl Settings {
    /// Returns how the decoder chooses tokens under these settings.
    #[must_use]
    pub fn sampling(&self) -> Sampling {
        let Self { temperature, top_k, top_p, seed, .. } = *self;
        Sampling { temperature, top_k, top_p, seed, ..Sampling::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tokens that follow token 1 in a model with five tokens. After token `n`, `n + 1`
    /// is the most likely and all others are equally likely.
    fn count_on(settings: &Settings) -> Vec<u32> {
        let (sampling, mut last) = (settings.sampling(), 1);
        let next = |position| {
            let logits = [0, 1, 2, 3, 4].map(|id| if id == (last + 1) % 5 { 2.0 } else { 0.0 });
            last = sampling.draw(&logits, position).unwrap();
            last
        };
        (0..settings.max_new_tokens).map(next).collect()
    }

    #[test]
    fn the_default_takes_the_most_likely_token() {
        assert_eq!(count_on(&Settings { max_new_tokens: 3, ..Settings::default() }), [2, 3, 4]);
    }

    #[test]
    fn sampling_is_repeatable_and_seeded() {
        let drawn = |seed, top_k, top_p| {
            let settings = Settings {
                max_new_tokens: 40,
                temperature: 1.0,
                seed,
                top_k,
                top_p,
                ..Settings::default()
            };
            count_on(&settings)
        };
        assert_eq!(drawn(1, None, None), drawn(1, None, None));
        assert_ne!(drawn(1, None, None), drawn(2, None, None));
        let counted: Vec<u32> = (0..40).map(|i| (i + 2) % 5).collect();
        assert_ne!(drawn(1, None, None), counted);
        assert_eq!(drawn(1, Some(1), None), counted);
        // The most likely token has the probability e² / (e² + 4) = 0.65.
        assert_eq!(drawn(1, None, Some(0.6)), counted);
    }

    /// Compares how often each token is drawn with candle's sampler.
    #[test]
    fn tokens_are_drawn_as_often_as_by_candle() {
        use candle_transformers::generation::{LogitsProcessor, Sampling};

        let logits = [1.0_f32, 0.5, -2.0, 2.0, 1.9, 0.0, -1.0, 0.7];
        let tensor = candle_core::Tensor::new(&logits, &candle_core::Device::Cpu).unwrap();
        let draws = 20_000;
        let temperature = 0.8;
        for (sampling, top_k, top_p) in [
            (Sampling::All { temperature }, None, None),
            (Sampling::TopK { k: 3, temperature }, Some(3), None),
            (Sampling::TopP { p: 0.8, temperature }, None, Some(0.8)),
        ] {
            let settings = Settings { temperature, top_k, top_p, ..Settings::default() };
            let (ours, mut position) = (settings.sampling(), 0..);
            let mut shares = [[0.0; 8]; 2];
            let mut candle = LogitsProcessor::from_sampling(3, sampling.clone());
            for _ in 0..draws {
                shares[0][ours.draw(&logits, position.next().unwrap()).unwrap() as usize] +=
                    1.0 / f64::from(draws);
                shares[1][candle.sample(&tensor).unwrap() as usize] += 1.0 / f64::from(draws);
            }
            for (found, expected) in shares[0].iter().zip(shares[1]) {
                assert!((found - expected).abs() < 0.02, "{sampling:?}: {shares:?}");
                assert_eq!(*found > 0.0, expected > 0.0, "{sampling:?}: {shares:?}");
            }
        }
    }

    #[test]
    fn invalid_settings_are_refused() {
        let message = |settings: Settings| settings.sampling().check().unwrap_err().to_string();
        let base = Settings::default;
        assert!(message(Settings { temperature: -1.0, ..base() }).contains("`temperature` is -1"));
        assert!(message(Settings { temperature: f64::NAN, ..base() }).contains("is NaN"));
        assert!(message(Settings { top_p: Some(0.0), ..base() }).contains("`top_p` is 0"));
        assert!(message(Settings { top_k: Some(0), ..base() }).contains("`top_k` is 0"));
    }
}
