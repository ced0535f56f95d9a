//! Completions in which a model has called tools and read their results.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Reason why the calls of a model's last turn got no results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unanswered {
    /// The model had used all of `max_tool_calling_iterations`. The calls were not run.
    Iterations,
    /// The results did not fit the token limit of the completion. The calls were run.
    Length,
}

/// One completion of a run with tools: all turns of the model, and the results between them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Episode {
    /// Whether the model had a tool to call. An environment need not have a public method.
    pub has_tools: bool,
    /// Text that the environment's `reset` has added to the last message of the prompt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observation: Option<String>,
    /// Messages of the assistant and of tools after the prompt, as a row of a data set has them.
    pub messages: Vec<Value>,
    /// Positions of the results among the completion's tokens, in order. The model did not sample these
    /// tokens, so they are never learned. Each range ends with the opening of the assistant's next turn.
    pub result_tokens: Vec<Range<usize>>,
    /// Number of calls that were run, refused or malformed.
    pub calls: usize,
    /// Number of calls that were malformed, or whose result is an error.
    pub failures: usize,
    /// Present if the episode has ended with calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unanswered: Option<Unanswered>,
    /// Finite result of the environment's `get_reward`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reward: Option<f64>,
    /// Attributes of the environment at the end, which Python rewards get as `environments`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub environment: Option<Map<String, Value>>,
}

/// A reward is finite, so every episode equals itself.
impl Eq for Episode {}

impl Episode {
    /// Returns the number of the model's turns.
    #[must_use]
    pub fn turns(&self) -> usize {
        self.messages.iter().filter(|message| message["role"] == "assistant").count()
    }

    /// Returns the messages of a `prompt` as the model got them: with the observation.
    #[must_use]
    pub fn observed(&self, mut prompt: Value) -> Value {
        let last = prompt.as_array_mut().and_then(|messages| messages.last_mut());
        if let Some((last, observation)) = last.zip(self.observation.as_deref()) {
            match &mut last["content"] {
                Value::String(text) => text.push_str(observation),
                Value::Array(parts) => {
                    parts.push(serde_json::json!({"type": "text", "text": observation}));
                }
                other => *other = observation.into(),
            }
        }
        prompt
    }
}

/// Returns `messages` of the assistant and of tools as lines for people, without their reasoning:
///
/// ```text
/// call: add({"a":1,"b":2})
/// result: 3
/// The sum is 3.
/// ```
#[must_use]
pub fn transcript(messages: &[Value]) -> String {
    let mut lines = Vec::new();
    for message in messages {
        let content = message["content"].as_str().unwrap_or_default();
        if message["role"] == "tool" {
            lines.push(format!("result: {content}"));
        } else if !content.trim().is_empty() {
            lines.push(content.trim().to_owned());
        }
        for call in message["tool_calls"].as_array().into_iter().flatten() {
            let name = call["function"]["name"].as_str().unwrap_or_default();
            lines.push(format!("call: {name}({})", call["function"]["arguments"]));
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_transcript_has_calls_results_and_replies_in_order() {
        let call = json!({"function": {"name": "add", "arguments": {"a": 1}}});
        let messages = vec![
            json!({"role": "assistant", "content": "", "tool_calls": [call]}),
            json!({"role": "tool", "name": "add", "content": "3"}),
            json!({"role": "assistant", "content": "The sum is 3.\n"}),
        ];
        assert_eq!(transcript(&messages), "call: add({\"a\":1})\nresult: 3\nThe sum is 3.");
        assert_eq!(Episode { messages, ..Episode::default() }.turns(), 2);
    }

    #[test]
    fn an_observation_ends_the_last_message() {
        let episode = Episode { observation: Some(" Go.".into()), ..Episode::default() };
        let text = |content| json!([{"content": "Rules"}, {"content": content}]);
        assert_eq!(episode.observed(text(json!("Ready?"))), text(json!("Ready? Go.")));
        assert_eq!(
            episode.observed(text(json!([{"type": "image"}]))),
            text(json!([{"type": "image"}, {"type": "text", "text": " Go."}]))
        );
        assert_eq!(Episode::default().observed(text(json!("Ready?"))), text(json!("Ready?")));
    }
}
