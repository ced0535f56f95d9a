//! An assistant's message in the form that a template reads. Rows give reasoning and calls in one way for all models,
//! but templates look for them in different places.

use serde_json::{Value, json};

use super::floats::Floats;
use super::markup::CallSyntax;
use super::python;
use super::traits::{ReasoningPlace, TemplateTraits};
use crate::chat::content::Content;
use crate::chat::conversation::{REASONING_KEYS, THINK};

/// Returns the reasoning and the reply of a message, not trimmed.
pub(crate) fn reasoning_and_reply(message: &Value) -> (&str, &str) {
    let content = message["content"].as_str().unwrap_or_default();
    match content.rsplit_once(THINK[1]) {
        Some((thought, reply)) if message["role"] == "assistant" => {
            (thought.trim().trim_start_matches(THINK[0]), reply)
        }
        _ => (message[REASONING_KEYS[0]].as_str().unwrap_or_default(), content),
    }
}

/// Moves the reasoning under its keys, if the template would not take it for reasoning where it is.
pub(super) fn move_reasoning(message: &mut Value, traits: TemplateTraits) {
    if message[REASONING_KEYS[0]].is_string() {
        return;
    }
    let content = message["content"].as_str().unwrap_or_default();
    let is_apart = matches!(traits.reasoning, ReasoningPlace::Key | ReasoningPlace::Part);
    let (thought, reply) = match message["reasoning"].as_str() {
        Some(thought) if is_apart || traits.ignored.is_some() => (thought, content),
        _ if is_apart && content.contains(THINK[1]) => {
            let (thought, reply) = reasoning_and_reply(message);
            (thought.trim(), reply.trim_start())
        }
        // Harmony writes the text beside a call as reasoning, and drops it like reasoning.
        _ if traits.markup.calls == CallSyntax::Harmony && message["tool_calls"].is_array() => {
            (content, "")
        }
        _ => return,
    };
    let (thought, reply) = (thought.to_owned(), reply.to_owned());
    message["content"] = reply.into();
    for key in REASONING_KEYS.into_iter().filter(|_| !thought.is_empty()) {
        message[key] = thought.as_str().into();
    }
}

/// Writes into `content` what the template reads only there. Reasoning becomes text only if `keeps_reasoning`.
pub(super) fn fill_content(message: &mut Value, traits: TemplateTraits, keeps_reasoning: bool) {
    let given = message["content"].as_str();
    let mut text = given.unwrap_or_default().to_owned();
    let thought = message[REASONING_KEYS[0]].as_str().filter(|it| !it.trim().is_empty());
    if traits.needs_calls_as_text {
        append_calls(&mut text, &message["tool_calls"], traits.markup.calls, traits.floats());
    }
    message["content"] = match (traits.reasoning, thought) {
        (ReasoningPlace::Part, Some(thought)) => {
            Content { thought: thought.into(), text, ..Content::default() }.into_parts()
        }
        (ReasoningPlace::Text, Some(thought)) if keeps_reasoning && !text.contains(THINK[1]) => {
            format!("{}\n{}\n{}\n\n{text}", THINK[0], thought.trim(), THINK[1]).into()
        }
        _ if given.is_none() && text.is_empty() && !traits.needs_content => return,
        _ => text.into(),
    };
}

/// Iterates over the functions of `tool_calls` or of `tools`.
pub(crate) fn functions(calls: &Value) -> impl Iterator<Item = &Value> {
    calls.as_array().into_iter().flatten().map(fleetune_spec::calls::function_of)
}

pub(super) fn append_calls(text: &mut String, calls: &Value, syntax: CallSyntax, floats: Floats) {
    let [open, close] = syntax.pair();
    if syntax == CallSyntax::Lfm {
        let calls: Vec<_> = functions(calls).map(|it| python_call(it, floats)).collect();
        if !calls.is_empty() {
            text.extend([open, "[", &calls.join(", "), "]", close]);
        }
        return;
    }
    for function in functions(calls) {
        let arguments = function.get("arguments").cloned().unwrap_or_else(|| json!({}));
        let call = python::json(&json!({"name": function["name"], "arguments": arguments}), floats);
        let gap = if text.is_empty() { "" } else { "\n" };
        text.extend([gap, open, "\n", &call, "\n", close]);
    }
}

fn python_call(function: &Value, floats: Floats) -> String {
    let argument = |(name, value): (&String, &Value)| match value {
        Value::Null => format!("{name}=None"),
        Value::Bool(true) => format!("{name}=True"),
        Value::Bool(false) => format!("{name}=False"),
        other => format!("{name}={}", python::json(other, floats)),
    };
    let arguments = function["arguments"].as_object().into_iter().flatten();
    let arguments: Vec<_> = arguments.map(argument).collect();
    format!("{}({})", function["name"].as_str().unwrap_or_default(), arguments.join(", "))
}
