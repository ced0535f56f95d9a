//! Input of a template: messages whose control tokens are replaced by placeholders, in the form that the template reads.

use std::ops::Range;

use minijinja::value::{Serde, Value};

use super::generation::{CLOSE, OPEN};
use super::markup::CallSyntax;
use super::reshape;
use super::traits::TemplateTraits;
use crate::chat::content::{Content, parts_around_images};
use crate::chat::conversation::{Conversation, Role, THINK};
use crate::chat::guard::{Guard, Specials};

/// Conversation that can be rendered several times, so that the texts can be compared.
pub(super) struct EscapedConversation {
    messages: Vec<Value>,
    /// For each message of the assistant, its form without text if the template writes the text after the results of
    /// its calls. That text belongs to the next turn.
    calls_alone: Vec<(usize, Option<Value>)>,
    tools: Value,
    arguments: Vec<(String, Value)>,
    /// Text of each message, trimmed; without reasoning. Empty for a message with images.
    pub(super) contents: Vec<String>,
    /// Texts around images, trimmed, each with the index of its message.
    pub(super) around_images: Vec<(usize, String)>,
    /// Reasoning of each message, trimmed; empty if it has none.
    pub(super) reasoning: Vec<String>,
    /// Names and text arguments of the functions that each message calls.
    pub(super) calls: Vec<Vec<String>>,
    pub(super) pairs: Vec<(char, char)>,
    /// The first special token whose text a message has.
    pub(super) spelled: Option<String>,
    open: char,
    close: char,
    /// Replaces the `<` of the last answer's `</think>` to hide it from templates that cut there.
    hidden: char,
}

impl EscapedConversation {
    pub(super) fn new(
        conversation: &Conversation,
        specials: &Specials,
        traits: TemplateTraits,
    ) -> Self {
        let objects: Vec<serde_json::Value> =
            conversation.messages.iter().map(|message| message.value.clone().into()).collect();
        let arguments: serde_json::Value = conversation.arguments.clone().into();
        let texts = objects.iter().chain(&conversation.tools).chain([&arguments]);
        let mut guard = Guard::new(specials, texts);
        let [open, close, hidden] = [(); 3].map(|()| guard.unused());
        let mut escaped = Self {
            messages: Vec::with_capacity(objects.len()),
            calls_alone: Vec::new(),
            tools: Value::from(()),
            arguments: Vec::new(),
            contents: Vec::with_capacity(objects.len()),
            around_images: Vec::new(),
            reasoning: Vec::with_capacity(objects.len()),
            calls: Vec::with_capacity(objects.len()),
            pairs: Vec::new(),
            spelled: None,
            open,
            close,
            hidden,
        };
        // Reasoning that the template does not read stays after the last question. A row that ends with
        // reasoning keeps all of it, since every turn is then learned.
        let ends_reasoned =
            objects.last().is_some_and(|last| last["reasoning_content"].is_string());
        let question = conversation.messages.iter().rposition(|it| it.role == Role::User);
        let keeps_reasoning = |i| ends_reasoned || (!traits.is_unfitted && Some(i) > question);
        for (i, (object, message)) in objects.iter().zip(&conversation.messages).enumerate() {
            let mut object = guard.escape_value(object);
            if !message.images.is_empty() {
                let texts = message.texts_around_images().into_iter();
                let texts = Vec::from_iter(texts.map(|text| guard.escape(text)));
                object["content"] = parts_around_images(&texts);
                let trimmed = texts.iter().map(|text| (i, unswitched(text).trim().to_owned()));
                escaped.around_images.extend(trimmed);
            }
            let is_answer = message.role == Role::Assistant;
            if is_answer {
                reshape::move_reasoning(&mut object, traits);
            }
            let (thought, reply) = reshape::reasoning_and_reply(&object);
            escaped.reasoning.push(thought.trim().to_owned());
            let reply = if is_answer || traits.is_unfitted { reply } else { unswitched(reply) };
            escaped.contents.push(reply.trim().to_owned());
            escaped.calls.push(called(&object["tool_calls"]));
            if is_answer {
                reshape::fill_content(&mut object, traits, keeps_reasoning(i));
                let is_late =
                    traits.markup.calls == CallSyntax::Gemma && object["tool_calls"].is_array();
                let alone = is_late.then(|| {
                    let mut alone = object.clone();
                    alone["content"] = "".into();
                    Value::from(Serde(alone))
                });
                escaped.calls_alone.push((i, alone));
            }
            if let Some(content) = object.get_mut("content").filter(|content| content.is_string()) {
                let mut text = content.as_str().unwrap_or_default().to_owned();
                if traits.cuts_reasoning && i + 1 == objects.len() {
                    text = text.replace(THINK[1], &format!("{hidden}{}", &THINK[1][1..]));
                }
                *content = if traits.reads_parts {
                    Content { text, ..Content::default() }.into_parts()
                } else {
                    text.into()
                };
            }
            escaped.messages.push(Value::from(Serde(object)));
        }
        escaped.spelled = guard.spelled.map(str::to_owned);
        if let Some(tools) = &conversation.tools {
            escaped.tools = Value::from(Serde(guard.escape_value(tools)));
        }
        for (name, value) in &conversation.arguments {
            let value = Value::from(Serde(guard.escape_value(value)));
            escaped.arguments.push((name.clone(), value));
        }
        escaped.pairs = guard.pairs;
        escaped
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Removes from [`Self::contents`] the text that a prompt leaves to the next turn.
    pub(super) fn forget_postponed_text(&mut self) {
        if let Some((i, Some(_))) = self.calls_alone.last() {
            self.contents[*i].clear();
        }
    }

    /// Returns the template's variables for the first `count` messages.
    pub(super) fn context(&self, count: usize, add_generation_prompt: bool) -> Value {
        let mut messages = self.messages[..count].to_vec();
        if let Some((i, Some(alone))) = self.calls_alone.iter().rfind(|(i, _)| *i < count)
            && (count < self.len() || add_generation_prompt)
        {
            messages[*i] = alone.clone();
        }
        let own = [
            ("messages", messages.into()),
            ("tools", self.tools.clone()),
            ("add_generation_prompt", add_generation_prompt.into()),
            (OPEN, self.open.to_string().into()),
            (CLOSE, self.close.to_string().into()),
        ];
        // Later variables replace earlier ones of the same name.
        let variables = [("documents".to_owned(), Value::from(()))].into_iter();
        let variables = variables.chain(self.arguments.iter().cloned());
        Value::from_pairs(variables.chain(own.map(|(name, value)| (name.to_owned(), value))))
    }

    /// Removes the marks from a rendered text and returns the spans between them.
    pub(super) fn take_marks(&self, marked: String) -> (String, Vec<Range<usize>>) {
        if ![self.open, self.close, self.hidden].into_iter().any(|mark| marked.contains(mark)) {
            return (marked, Vec::new());
        }
        let mut text = String::with_capacity(marked.len());
        let mut spans: Vec<Range<usize>> = Vec::new();
        let mut begun = None;
        for c in marked.chars() {
            if c == self.open {
                begun = Some(text.len());
            } else if c == self.close {
                match (begun.take(), spans.last_mut()) {
                    (Some(start), Some(last)) if last.end == start => last.end = text.len(),
                    (Some(start), _) => spans.push(start..text.len()),
                    (None, _) => {}
                }
            } else {
                text.push(if c == self.hidden { '<' } else { c });
            }
        }
        (text, spans)
    }
}

/// Returns the longest part of a text without the switches that templates such as SmolLM3's read and remove.
fn unswitched(text: &str) -> &str {
    ["/think", "/no_think", "/system_override"].iter().fold(text, |text, switch| {
        text.split(switch).max_by_key(|part| part.len()).unwrap_or_default()
    })
}

fn called(calls: &serde_json::Value) -> Vec<String> {
    let calls = reshape::functions(calls);
    let parts = calls.flat_map(|call| texts(&call["name"]).chain(texts(&call["arguments"])));
    parts.map(str::to_owned).collect()
}

/// Iterates over the strings inside a value, without keys.
pub(super) fn texts(value: &serde_json::Value) -> Box<dyn Iterator<Item = &str> + '_> {
    match value {
        serde_json::Value::String(text) => Box::new(std::iter::once(text.as_str())),
        serde_json::Value::Array(items) => Box::new(items.iter().flat_map(texts)),
        serde_json::Value::Object(object) => Box::new(object.values().flat_map(texts)),
        _ => Box::new(std::iter::empty()),
    }
}
