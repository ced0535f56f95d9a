//! Log-probabilities of a sequence, and the loss with its gradient.

use super::MetricAccumulator;

/// Log-probabilities of the labelled tokens of one sequence, in nats.
#[derive(Clone, Copy, Debug)]
pub struct Sequence<'a> {
    /// Log-probabilities of all labelled tokens: first the prompt's, if it has labels, then the
    /// completion's.
    pub logps: &'a [f64],
    /// Number of labelled tokens in the prompt.
    pub prompt: usize,
    /// `ln Σ_v p(v)²` at each labelled token. Empty if the loss does not need it.
    pub collisions: &'a [f64],
    /// [`Self::logp`] of this sequence under the reference model; 0 for losses without a reference.
    pub reference: f64,
}

impl<'a> Sequence<'a> {
    /// Returns the log-probabilities of the completion's tokens.
    #[must_use]
    pub fn completion(&self) -> &'a [f64] {
        &self.logps[self.prompt..]
    }

    /// Returns the number of tokens of the completion, at least 1 to allow division.
    #[must_use]
    pub fn length(&self) -> f64 {
        self.completion().len().max(1) as f64
    }

    /// Returns the log-probability of the completion. Tokens from index `shared` on have the weight
    /// `tail` (`ld_alpha` of LD-DPO, arXiv 2409.06411).
    #[must_use]
    pub fn logp(&self, shared: usize, tail: f64) -> f64 {
        let completion = self.completion();
        let (head, rest) = completion.split_at(shared.min(completion.len()));
        head.iter().sum::<f64>() + tail * rest.iter().sum::<f64>()
    }

    /// Returns the mean log-probability of the completion's tokens.
    #[must_use]
    pub fn mean_logp(&self) -> f64 {
        self.completion().iter().sum::<f64>() / self.length()
    }

    /// Returns the mean of `ln p(token) − ln Σ_v p(v)²` over the completion, which measures how
    /// on-policy it is (WPO, arXiv 2406.11827).
    #[must_use]
    pub fn alignment(&self) -> f64 {
        let collisions = self.collisions.get(self.prompt..).unwrap_or_default();
        let collision: f64 = collisions.iter().sum();
        (self.completion().iter().sum::<f64>() - collision) / self.length()
    }
}

/// Loss of a micro-batch with its gradient and metrics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CompletionLoss {
    /// Sum over all rows.
    pub loss: f64,
    /// d(loss)/d(log-probability) of every labelled token, in sequence order.
    pub gradient: Vec<f64>,
    /// Metrics with TRL's names.
    pub metrics: MetricAccumulator,
}

impl CompletionLoss {
    /// Appends the gradient of a sequence: `derivative` for the tokens of its completion, and `derivative ·
    /// tail` from index `shared` on.
    pub(super) fn push_gradient(
        &mut self,
        sequence: &Sequence<'_>,
        derivative: f64,
        shared: usize,
        tail: f64,
    ) {
        self.gradient.extend(std::iter::repeat_n(0.0, sequence.prompt));
        let tokens = 0..sequence.completion().len();
        self.gradient
            .extend(tokens.map(|at| if at < shared { derivative } else { derivative * tail }));
    }

    /// Adds the metrics of a pair whose rewards are `β` times the given log-probabilities.
    pub(super) fn add_pair(&mut self, beta: f64, chosen: f64, rejected: f64) {
        self.metrics.add("rewards/chosen", [beta * chosen]);
        self.metrics.add("rewards/rejected", [beta * rejected]);
        self.metrics.add("rewards/accuracies", [f64::from(u8::from(chosen > rejected))]);
        self.metrics.add("rewards/margins", [beta * (chosen - rejected)]);
        self.metrics.add("logps/chosen", [chosen]);
        self.metrics.add("logps/rejected", [rejected]);
    }

    /// Adds `weight` times the negative log-likelihood per token of the chosen sequences, and
    /// returns that negative log-likelihood.
    ///
    /// The chosen sequences are those with an even index. Labelled prompt tokens are included.
    pub(super) fn add_chosen_nll(&mut self, sequences: &[Sequence<'_>], weight: f64) -> f64 {
        let chosen = || sequences.iter().step_by(2);
        let tokens: usize = chosen().map(|s| s.logps.len()).sum();
        let tokens = tokens.max(1) as f64;
        let nll = -chosen().flat_map(|s| s.logps).sum::<f64>() / tokens;
        self.loss += weight * nll;
        let mut at = 0;
        for (index, sequence) in sequences.iter().enumerate() {
            let end = at + sequence.logps.len();
            if index.is_multiple_of(2) {
                self.gradient[at..end].iter_mut().for_each(|g| *g -= weight / tokens);
            }
            at = end;
        }
        nll
    }
}
