//! Answers that a model sampled in training, as rewards and people see them.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::episode::Episode;

/// Finite score of one reward for each answer; `None` where the reward does not apply.
pub type Scores = Vec<Option<f64>>;

/// Answer to be scored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RewardInput {
    /// Text, or a list of messages.
    pub prompt: Value,
    /// Text of the answer, without special tokens. Where those mark its reasoning, only its reply.
    pub completion: String,
    /// Tokens of the answer, with the one that ended it.
    pub completion_ids: Vec<u32>,
    /// Other columns of the prompt's row.
    pub columns: Map<String, Value>,
    /// Parts of the answer; `None` if `completion` is a reply and nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<AnswerParts>,
}

/// Answer as a server takes it apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AnswerParts {
    /// Reasoning, without its marks.
    pub reasoning: String,
    /// Text without reasoning and calls.
    pub reply: String,
    /// Calls, as in a message of a data set.
    pub tool_calls: Vec<Value>,
    /// Text with the model's own marks.
    pub raw: String,
    /// Text whose reasoning is inside `<think>`, whatever marks the model or its prompt wrote.
    pub tagged: String,
    /// Present in a run with tools. The other parts are then those of the last turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    episode: Option<Box<Episode>>,
}

impl AnswerParts {
    /// Returns the parts of a last turn with the episode that it ends.
    #[must_use]
    pub fn with_episode(self, episode: Option<Episode>) -> Self {
        Self { episode: episode.map(Box::new), ..self }
    }
}

impl RewardInput {
    /// Returns [`AnswerParts::reasoning`].
    #[must_use]
    pub fn reasoning(&self) -> &str {
        self.parts.as_ref().map_or("", |parts| &parts.reasoning)
    }

    /// Returns [`AnswerParts::reply`].
    #[must_use]
    pub fn reply(&self) -> &str {
        self.parts.as_ref().map_or(&self.completion, |parts| &parts.reply)
    }

    /// Returns [`AnswerParts::tool_calls`].
    #[must_use]
    pub fn tool_calls(&self) -> &[Value] {
        self.parts.as_ref().map_or(&[], |parts| &parts.tool_calls)
    }

    /// Returns [`AnswerParts::raw`].
    #[must_use]
    pub fn raw(&self) -> &str {
        self.parts.as_ref().map_or(&self.completion, |parts| &parts.raw)
    }

    /// Returns [`AnswerParts::tagged`].
    #[must_use]
    pub fn tagged(&self) -> &str {
        self.parts.as_ref().map_or(&self.completion, |parts| &parts.tagged)
    }

    /// Returns the assistant's message with the parts of the answer.
    #[must_use]
    pub fn message(&self) -> Value {
        let mut message = json!({"role": "assistant", "content": self.reply()});
        if !self.reasoning().is_empty() {
            message["reasoning_content"] = self.reasoning().into();
        }
        if !self.tool_calls().is_empty() {
            message["tool_calls"] = self.tool_calls().into();
        }
        message
    }

    /// Returns the episode of an answer, if its run has tools.
    #[must_use]
    pub fn episode(&self) -> Option<&Episode> {
        self.parts.as_ref()?.episode.as_deref()
    }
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
    /// Expected reply for each answer, without reasoning. Answers beyond its end have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected: Vec<Value>,
    /// Files of the images in prompts and columns, as `data:` URLs by their hashes.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub images: Map<String, Value>,
}

impl RewardRequest {
    /// Returns the expected reply for the answer at an index, or null.
    #[must_use]
    pub fn expected_at(&self, index: usize) -> &Value {
        self.expected.get(index).unwrap_or(&Value::Null)
    }
}

/// Answer with its rewards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SampleAnswer {
    /// Text of the prompt, or of its last message.
    pub prompt: String,
    /// Text of the answer.
    pub completion: String,
    /// Weighted sum of `rewards`; `null` if there are none.
    pub reward: Option<f64>,
    /// Scores by the names of the rewards that gave one.
    pub rewards: BTreeMap<String, f64>,
    /// Advantage over the other completions of its prompt for `grpo` and `rloo`, and otherwise
    /// `null`.
    pub advantage: Option<f64>,
}
