//! Sampled answers, and what steps need of them.

use std::ops::Range;

use fleetune_data::batch::TokenRow;
use fleetune_data::tokens::Tokens;
use serde::{Deserialize, Serialize};

use crate::answering::{completed, sampled_count};
use crate::objective::{self, Targets};
use crate::step_source::Metrics;

/// One answer. Lists of log-probabilities and entropies are in nats, with one value for each sampled
/// token, and empty where they are not needed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Answer {
    /// Tokens of its prompt.
    pub(super) prompt: Tokens,
    /// Its tokens, at least one, with the one that ended it.
    pub(super) tokens: Vec<u32>,
    /// Positions of the results of tools among `tokens`. They have neither labels nor values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) results: Vec<Range<usize>>,
    /// Whether its last token is a stop token, or completes a stop string.
    pub(super) ended: bool,
    /// Whether the loss leaves it out.
    pub(super) masked: bool,
    /// Log-probabilities as the decoder computed them.
    pub(super) sampled_logps: Vec<f64>,
    /// Entropies as the decoder computed them.
    pub(super) sampled_entropies: Vec<f64>,
    /// Log-probabilities under the policy that sampled it.
    pub(super) old: Vec<f64>,
    /// Log-probabilities under the reference.
    pub(super) reference: Vec<f64>,
    /// Advantage in GRPO and RLOO.
    pub(super) advantage: f64,
    /// Reward in online DPO and PPO.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) score: Option<f64>,
    /// Targets of PPO.
    pub(super) targets: Targets,
}

impl Answer {
    /// Returns the number of tokens that the model has sampled.
    pub(super) fn sampled(&self) -> usize {
        sampled_count(&self.tokens, &self.results)
    }

    /// Returns the number of tokens that the loss counts.
    pub(super) fn counted(&self) -> usize {
        if self.masked { 0 } else { self.sampled() }
    }

    /// Returns the number of tokens with its prompt.
    pub(super) fn length(&self) -> usize {
        self.prompt.len() + self.tokens.len()
    }

    /// Returns the prompt and the answer, whose sampled tokens alone have labels.
    pub(super) fn row(&self) -> TokenRow {
        completed(&self.prompt, &self.tokens, &self.results)
    }

    /// Returns it as losses see it, with the policy's present values.
    pub(super) fn with<'a>(
        &'a self,
        logps: &'a [f64],
        entropies: &'a [f64],
    ) -> objective::Answer<'a> {
        let Self { old, reference, .. } = self;
        // The loss of online DPO takes the score in this place.
        let advantage = self.score.unwrap_or(self.advantage);
        objective::Answer { logps, entropies, old, reference, advantage }
    }
}

/// Answers that were sampled together, in groups by prompt.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Generation {
    pub(super) answers: Vec<Answer>,
    /// Metrics of its lengths and rewards, which each of its steps reports.
    pub(super) metrics: Metrics,
}
