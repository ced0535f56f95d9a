//! Answers that a model sampled in training, as rewards and people see them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Finite score of one reward for each answer; `None` where the reward does not apply.
pub type Scores = Vec<Option<f64>>;

/// Answer to be scored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RewardInput {
    /// Text, or a list of messages.
    pub prompt: Value,
    /// Text of the answer, without special tokens.
    pub completion: String,
    /// Tokens of the answer, with the one that ended it.
    pub completion_ids: Vec<u32>,
    /// Other columns of the prompt's row.
    pub columns: Map<String, Value>,
}

/// Answers that are scored together.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RewardRequest {
    /// Completed optimizer steps.
    pub step: u64,
    /// Optimizer steps of the whole run.
    pub steps_total: u64,
    /// Answers; those to one prompt are neighbours.
    pub answers: Vec<RewardInput>,
}

/// Answer with its rewards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SampleAnswer {
    /// Text of the prompt, or of its last message.
    pub prompt: String,
    /// Text of the answer.
    pub completion: String,
    /// Weighted sum of `rewards`; `None` if there are none.
    pub reward: Option<f64>,
    /// Scores by the names of the rewards that gave one.
    pub rewards: BTreeMap<String, f64>,
    /// Advantage over the other answers to its prompt, for GRPO and RLOO.
    pub advantage: Option<f64>,
}
