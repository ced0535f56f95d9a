//! Comparison of a reply with what its row expects.

use fleetune_data::{Markup, Reply};
use fleetune_model::generate::TextCodec;
use fleetune_shared::calls::ExpectedCalls;
use fleetune_shared::labels::{Label, LabelSet};
use serde_json::{Map, Value, json};

use super::item::Expected;
use crate::Result;

/// Result of a comparison.
pub(super) struct Verdict {
    /// The right reply, the first of several, or the pattern.
    pub(super) expected: String,
    pub(super) expected_calls: Vec<Value>,
    pub(super) is_correct: bool,
}

impl Verdict {
    /// Compares the `calls` that a row expects, or else texts as [`Label`]s. Reasoning counts on neither side, and
    /// neither does a difference that the tokenizer's `normaliser` removes.
    pub(super) fn of(
        (expected, calls): (&Expected, Option<&ExpectedCalls>),
        reply: &Reply,
        markup: Markup,
        normaliser: &dyn Fn(&str) -> Result<String>,
    ) -> Result<Self> {
        let label = |text: &str| normaliser(Label::of(text).as_str()).map(|it| Label::of(&it));
        let of_text = |expected: String, is_correct: bool| Self {
            expected,
            expected_calls: Vec::new(),
            is_correct,
        };
        Ok(match expected {
            Expected::Pattern(pattern) => {
                of_text(pattern.to_string(), pattern.is_match(&reply.content))
            }
            Expected::Message(message) => {
                let right = Reply::of_message(message, markup);
                let (text, expected_calls) = (right.content.trim(), right.tool_calls());
                let is_correct = if let Some(calls) = calls {
                    calls.are_made(&reply.tool_calls(), &reply.content)
                } else {
                    let wanted = label(text)?;
                    let has_parts =
                        label(&reply.content)? == wanted && reply.tool_calls() == expected_calls;
                    // A row can spell its calls as text.
                    has_parts || expected_calls.is_empty() && label(&reply.raw)? == wanted
                };
                Self { expected: text.into(), expected_calls, is_correct }
            }
            Expected::AnyOf(texts) => {
                let said = label(&reply.content)?;
                let accepted = texts.iter().map(|text| label(text)).collect::<Result<Vec<_>>>()?;
                let first = texts.first().map_or("", |text| text.trim());
                of_text(first.into(), reply.calls.is_empty() && accepted.contains(&said))
            }
            Expected::Set(set) => {
                let normalised = |set: &LabelSet| -> Result<LabelSet> {
                    set.labels().iter().map(|it| label(it.as_str())).collect()
                };
                let said = normalised(&LabelSet::of_reply(&reply.content))?;
                // A model that says nothing has not said that there is no label.
                let is_answer = reply.calls.is_empty() && !reply.content.trim().is_empty();
                of_text(set.to_string(), is_answer && said == normalised(set)?)
            }
        })
    }
}

/// Returns whether `reply` is right for a row whose answer was read back from its tokens as `expected`.
pub(crate) fn is_right_reply(expected: &Reply, reply: &Reply, codec: &TextCodec) -> Result<bool> {
    let message = json!({"content": expected.content, "tool_calls": expected.tool_calls()});
    let learnable = |text: &str| Ok(codec.tokenizer().normalised(text)?);
    let (calls, expected) = (ExpectedCalls::of(&message, &Map::new()), Expected::Message(message));
    Ok(Verdict::of((&expected, calls.as_ref()), reply, codec.markup(), &learnable)?.is_correct)
}

#[cfg(test)]
mod tests {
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
            let verdict =
                Verdict::of((&expected, None), &reply, Markup::default(), &|it| Ok(it.into()));
            assert_eq!(verdict.unwrap().is_correct, is_correct, "{said}");
        }
    }

    #[test]
    fn texts_count_as_labels() {
        let text = |text: &str| Expected::Message(json!({"content": text}));
        let set = |text: &str| Expected::Set(LabelSet::of_reply(text));
        // The first step is NFKC's, and the others are SentencePiece's.
        let normaliser = |text: &str| -> Result<String> {
            Ok(format!("▁{}", text.replace('²', "2").replace(' ', "▁")))
        };
        for (expected, right, wrong) in [
            (text("1"), "1.0", "01"),
            (text("true"), "True", "1"),
            (text("\u{9df}"), "\u{9af}\u{9bc}", "\u{9af}"),
            (text("in m²"), "in m2", "in m"),
            (Expected::AnyOf(vec!["a".into(), "b".into()]), " b", "a, b"),
            (set("joy, love"), "love,joy", "joy"),
            (set("(none)"), "(none)", ""),
        ] {
            let is_correct = |said: &str| {
                let reply = Reply::plain(said);
                Verdict::of((&expected, None), &reply, Markup::default(), &normaliser)
                    .unwrap()
                    .is_correct
            };
            assert!(is_correct(right) && !is_correct(wrong), "{expected:?}");
        }
    }
}
