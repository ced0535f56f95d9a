//! Texts of a conversation with tools. They are untrusted, so callers sanitise them.

use fleetune_shared::episode::Unanswered;
use serde::Deserialize;
use serde_json::Value;

/// Returns a call of a message as `name(arguments)`.
fn call_text(call: &Value) -> String {
    let function = &call["function"];
    format!("{}({})", function["name"].as_str().unwrap_or_default(), function["arguments"])
}

/// Returns the titled texts of the `messages` before the model's last turn, without reasoning.
pub(super) fn earlier_turns(messages: &Value) -> Vec<(&'static str, String)> {
    let messages = messages.as_array().map_or(&[][..], Vec::as_slice);
    let last = messages.iter().rposition(|message| message["role"] == "assistant");
    let mut texts = Vec::new();
    for message in &messages[..last.unwrap_or(0)] {
        let content = message["content"].as_str().unwrap_or_default();
        if message["role"] == "tool" {
            texts.push(("result", content.to_owned()));
        } else if !content.trim().is_empty() {
            texts.push(("says", content.trim().to_owned()));
        }
        let calls = message["tool_calls"].as_array().into_iter().flatten();
        texts.extend(calls.map(|call| ("call", call_text(call))));
    }
    texts
}

/// Says why the last calls got no results, given the key `unanswered` of a saved completion.
pub(super) fn unanswered(limit: &Value) -> Option<&'static str> {
    match Unanswered::deserialize(limit) {
        Ok(limit) => Some(why_unanswered(limit)),
        // A later version may have further limits.
        Err(_) => limit.is_string().then_some("the last calls got no results"),
    }
}

/// Says why the last calls got no results.
pub(crate) fn why_unanswered(limit: Unanswered) -> &'static str {
    match limit {
        Unanswered::Iterations => {
            "the last calls got no results, because of `max_tool_calling_iterations`"
        }
        Unanswered::Length => "the results of the last calls did not fit the token limit",
    }
}
