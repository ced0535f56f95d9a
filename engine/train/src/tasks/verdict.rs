//! Comparison of a reply with what its row expects.

use fleetune_data::{Markup, Reply};
use serde_json::Value;

use super::item::Expected;

/// Result of a comparison.
pub(super) struct Verdict {
    /// The right reply, or the pattern.
    pub(super) expected: String,
    pub(super) expected_calls: Vec<Value>,
    pub(super) is_correct: bool,
}

impl Verdict {
    /// Compares text and calls. Reasoning counts on neither side.
    pub(super) fn of(expected: &Expected, reply: &Reply, markup: Markup) -> Self {
        match expected {
            Expected::Pattern(pattern) => Self {
                expected: pattern.to_string(),
                expected_calls: Vec::new(),
                is_correct: pattern.is_match(&reply.content),
            },
            Expected::Message(message) => {
                let right = Reply::of_message(message, markup);
                let (text, expected_calls) = (right.content.trim(), right.tool_calls());
                let has_parts =
                    reply.content.trim() == text && reply.tool_calls() == expected_calls;
                // A row can spell its calls as text.
                let has_text = expected_calls.is_empty() && reply.raw.trim() == text;
                Self { expected: text.into(), expected_calls, is_correct: has_parts || has_text }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn calls_count_by_name_and_arguments() {
        let call = |name: &str, arguments: Value| json!({"tool_calls": [{"function": {"name": name, "arguments": arguments}}]});
        let expected = Expected::Message(call("add", json!({"a": 1, "b": 2})));
        for (said, is_correct) in [
            (call("add", json!(r#"{"b":2, "a": 1}"#)), true),
            (call("add", json!({"a": 1, "b": 3})), false),
            (call("sub", json!({"a": 1, "b": 2})), false),
            (json!({"content": ""}), false),
        ] {
            let reply = Reply::of_message(&said, Markup::default());
            let verdict = Verdict::of(&expected, &reply, Markup::default());
            assert_eq!(verdict.is_correct, is_correct, "{said}");
        }
    }
}
