//! A sampled answer as policy losses see it, and the result of these losses.

use fleetune_model::PolicyGradient;

use super::MetricAccumulator;

/// Values at the tokens of one answer that count, in nats. All are empty for a masked answer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Answer<'a> {
    /// Log-probabilities under the policy.
    pub logps: &'a [f64],
    /// Entropies of the policy.
    pub entropies: &'a [f64],
    /// Log-probabilities at the time of sampling; empty if the policy has not changed since.
    pub old: &'a [f64],
    /// Log-probabilities under the reference; empty for losses without one.
    pub reference: &'a [f64],
    /// Advantage of the whole answer.
    pub advantage: f64,
}

impl Answer<'_> {
    /// Returns `ln π − ln π_old` of a token.
    pub(super) fn log_ratio(&self, token: usize) -> f64 {
        self.old.get(token).map_or(0.0, |old| self.logps[token] - old)
    }

    /// Iterates over [`Self::log_ratio`] of all tokens.
    pub(super) fn log_ratios(&self) -> impl Iterator<Item = f64> {
        (0..self.logps.len()).map(|token| self.log_ratio(token))
    }

    /// Returns the number of tokens, at least 1 to allow division.
    pub(super) fn length(&self) -> f64 {
        self.logps.len().max(1) as f64
    }
}

/// Sizes of an optimizer step, by which losses divide. With them, the losses of any parts of the
/// step add up to the loss of the step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StepSize {
    /// Answers, masked ones included.
    pub answers: f64,
    /// Tokens that count.
    pub tokens: f64,
    /// Mean of `tokens` over the steps of the generation.
    pub tokens_mean: f64,
    /// Micro-batches.
    pub accumulation: f64,
    /// Maximum tokens of an answer.
    pub max_completion_length: f64,
}

/// Share of some answers in the loss of their step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PolicyLoss {
    /// Loss, with the entropy bonus.
    pub loss: f64,
    /// Entropy bonus, which was subtracted from the loss.
    pub bonus: f64,
    /// Gradient of `loss` for all tokens, in the order of the answers.
    pub gradient: PolicyGradient,
    /// Metrics with TRL's names.
    pub metrics: MetricAccumulator,
}

/// Returns 1 for `true` and 0 for `false`.
pub(super) fn indicator(condition: bool) -> f64 {
    f64::from(u8::from(condition))
}
