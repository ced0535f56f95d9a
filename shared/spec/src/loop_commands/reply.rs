//! Replies of the trainer of a loop.

use serde::{Deserialize, Serialize};

/// Reply to a [`Request`](super::Request). All its numbers are finite.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// Position of the trainer.
    Status {
        /// Number of the last command that it has applied.
        applied: u64,
    },
    /// Result of a forward pass.
    Forward {
        /// Log-probability of each target of each row, in nats.
        logprobs: Vec<Vec<f32>>,
        /// Sum of the loss over all positions.
        loss: f64,
    },
    /// Result of an optimizer step.
    Step {
        /// Optimizer steps so far.
        step: u64,
        /// Norm of the gradients before clipping; `None` if there were none.
        grad_norm: Option<f64>,
    },
    /// Sampled sequences.
    Sample {
        /// As many sequences as requested.
        sequences: Vec<SampledSequence>,
        /// Log-probabilities of the prompt's tokens after the first, if requested.
        prompt_logprobs: Option<Vec<f32>>,
    },
    /// The command is applied. It has no result, or its reply was acknowledged.
    Done,
    /// The request changed nothing, for this reason.
    Refused(String),
}

/// Continuation of a prompt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SampledSequence {
    /// New tokens.
    pub tokens: Vec<u32>,
    /// Their log-probabilities in nats, before temperature and filters.
    pub logprobs: Vec<f32>,
    /// Whether a stop token or text ended it, and not its length.
    pub stopped: bool,
}

impl Reply {
    /// Returns the body of a message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a reply has no maps")
    }

    /// Reads the body of a message.
    ///
    /// # Errors
    /// A message for the user if the body is no reply of this version.
    pub fn decode(body: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(body).map_err(|error| {
            format!("cannot read the trainer's reply: {error}; use the fleet's version")
        })
    }
}
