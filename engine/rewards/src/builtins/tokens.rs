//! Scores from the number and the order of an answer's tokens.

use std::collections::HashSet;
use std::f64::consts::PI;

/// Returns 0 up to `max − soft` tokens, then falls in a line to −1 at `max`.
pub(super) fn overlong(tokens: usize, max: usize, soft: usize) -> f64 {
    match tokens.saturating_sub(max.saturating_sub(soft)) {
        0 => 0.0,
        excess if excess >= soft => -1.0,
        excess => -(excess as f64) / soft as f64,
    }
}

/// Returns `penalty` times the share of n-grams that repeat an earlier one.
pub(super) fn repetition(ids: &[u32], ngram: usize, penalty: f64) -> f64 {
    let ngrams = ids.windows(ngram.max(1));
    let all = ngrams.len();
    match all - ngrams.collect::<HashSet<_>>().len() {
        0 => 0.0,
        repeated => penalty * repeated as f64 / all as f64,
    }
}

/// Returns a score on half a cosine, from `shortest` at no tokens to `longest` at `max` and beyond.
pub(super) fn cosine(tokens: usize, max: usize, [shortest, longest]: [f64; 2]) -> f64 {
    let progress = (tokens as f64 / max as f64).min(1.0);
    longest + (shortest - longest) * (1.0 + (PI * progress).cos()) / 2.0
}
