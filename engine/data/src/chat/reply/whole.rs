//! A whole answer, and its forms for conversations and rewards.

use std::sync::Arc;

use fleetune_spec::episode::Episode;
use fleetune_spec::{AnswerParts, RewardInput};
use serde_json::{Map, Value, json};

use super::parser::{ReplyParser, ReplyStart};
use super::parts::{ReplyParts, ToolCall};
use crate::chat::conversation::{Message, REASONING_KEYS, Role};
use crate::chat::template::{Markup, functions, reasoning_and_reply};

/// Most levels of lists and objects in the arguments of a call. `serde_json` reads fewer than 128, and
/// the messages that carry a call to tools, rewards and files add levels of their own.
const ARGUMENT_DEPTH_MAX: usize = 100;

/// Answer of a model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// Reasoning, without its marks and the white space around it.
    pub reasoning: String,
    /// Text without reasoning and calls.
    pub content: String,
    pub calls: Vec<ToolCall>,
    /// Text with the marks of reasoning and calls, without other special tokens and its end.
    pub raw: String,
    /// See [`RewardInput::completion`].
    pub(super) completion: String,
    /// See [`AnswerParts::tagged`].
    pub(super) tagged: String,
    /// Present in a run with tools. The other fields are then those of the model's last turn.
    pub(crate) episode: Option<Box<Episode>>,
}

impl Reply {
    /// Returns an answer that is a text without any markup.
    #[must_use]
    pub fn plain(text: &str) -> Self {
        let [content, raw, completion, tagged] = [text; 4].map(str::to_owned);
        Self { content, raw, completion, tagged, ..Self::default() }
    }

    /// Returns what is read from a model with `markup` that has learned the assistant's `message`.
    #[must_use]
    pub fn of_message(message: &Value, markup: Markup) -> Self {
        let text = message["content"].as_str().unwrap_or_default();
        let (thought, reply) = match reasoning_and_reply(message) {
            _ if markup.reasoning.is_none() => ("", text),
            (thought, reply) if reply.len() < text.len() => (thought, reply.trim_start()),
            apart => apart,
        };
        let mut parser = ReplyParser::new(markup, ReplyStart::Beginning, Arc::default());
        let mut parts = ReplyParts { reasoning: thought.trim().into(), ..ReplyParts::default() };
        parts.append(&parser.push(reply));
        parts.append(&parser.finish());
        let call = |function: &Value| ToolCall {
            name: function["name"].as_str().unwrap_or_default().into(),
            arguments: match &function["arguments"] {
                Value::Null => "{}".into(),
                Value::String(text) => text.clone(),
                other => other.to_string(),
            },
        };
        let calls = functions(&message["tool_calls"]).map(call).collect();
        Self { reasoning: parts.reasoning, content: parts.content, calls, ..Self::plain(text) }
    }

    /// Returns the calls as data sets have them, with objects as arguments. Arguments that are no JSON,
    /// or are nested too deeply, stay text.
    #[must_use]
    pub fn tool_calls(&self) -> Vec<Value> {
        let call = |ToolCall { name, arguments }: &ToolCall| {
            let parsed = serde_json::from_str::<Value>(arguments).ok();
            let parsed = parsed.filter(|value| depth_of(value) <= ARGUMENT_DEPTH_MAX);
            let arguments = parsed.unwrap_or_else(|| json!(arguments));
            json!({"type": "function", "function": {"name": name, "arguments": arguments}})
        };
        self.calls.iter().map(call).collect()
    }

    /// Returns the answer as a turn of its conversation.
    #[must_use]
    pub fn message(&self) -> Message {
        let mut message = Message::new(Role::Assistant, &self.content);
        for key in REASONING_KEYS.into_iter().filter(|_| !self.reasoning.is_empty()) {
            message.value.insert(key.into(), self.reasoning.as_str().into());
        }
        if !self.calls.is_empty() {
            message.value.insert("tool_calls".into(), self.tool_calls().into());
        }
        message
    }

    /// Returns the answer with its row and its tokens, as rewards get it.
    #[must_use]
    pub fn reward_input(
        &self,
        prompt: Value,
        columns: Map<String, Value>,
        completion_ids: Vec<u32>,
    ) -> RewardInput {
        let parts = (*self != Self::plain(&self.completion)).then(|| {
            let mut parts = AnswerParts::default();
            parts.tool_calls = self.tool_calls();
            [parts.reasoning, parts.reply, parts.raw, parts.tagged] =
                [&self.reasoning, &self.content, &self.raw, &self.tagged].map(String::clone);
            parts.with_episode(self.episode.as_deref().cloned())
        });
        let prompt = match &self.episode {
            Some(episode) => episode.observed(prompt),
            None => prompt,
        };
        RewardInput { prompt, completion: self.completion.clone(), completion_ids, columns, parts }
    }
}

/// Returns the levels of lists and objects in a value.
fn depth_of(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth_of).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth_of).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deeply_nested_arguments_stay_text_so_that_a_message_with_them_can_be_read() {
        for depth in [2, ARGUMENT_DEPTH_MAX, ARGUMENT_DEPTH_MAX + 1, 126, 500] {
            let arguments =
                format!(r#"{{"a":{}{}}}"#, "[".repeat(depth - 1), "]".repeat(depth - 1));
            let calls = vec![ToolCall { name: "f".into(), arguments }];
            let calls = Reply { calls, ..Reply::default() }.tool_calls();
            assert_eq!(calls[0]["function"]["arguments"].is_string(), depth > ARGUMENT_DEPTH_MAX);
            let message = (0..20).fold(Value::from(calls), |inner, _| json!([inner]));
            assert_eq!(serde_json::from_str::<Value>(&message.to_string()).unwrap(), message);
        }
    }
}
