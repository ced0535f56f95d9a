//! Tools, calls and results in the form that a template takes. Many templates, such as SmolLM2's, drop `tools` and
//! `tool_calls`. For them, both are written into the text of the messages, in the Hermes format.
//! [`super::portable`] does the same in a saved template.

use serde_json::{Map, Value};

use super::markup::{CallSyntax, Markup};
use super::reshape::{append_calls, functions};
use super::traits::TemplateTraits;
use crate::chat::conversation::{Conversation, Message, REASONING_KEYS, Role};
use crate::chat::tool_results::order_results;
use crate::stored::ResultOrder;

pub(crate) const RESULT: [&str; 2] = ["<tool_response>", "</tool_response>"];

impl TemplateTraits {
    /// Returns the markup with the notation of calls that a prompt asks for.
    pub(super) fn reply_markup(self) -> Markup {
        let is_own = self.tools.reads_tools || self.markup.calls == CallSyntax::Harmony;
        Markup { calls: if is_own { self.markup.calls } else { CallSyntax::Json }, ..self.markup }
    }

    /// Rewrites what the template would drop or refuse, or the model would misread.
    pub(super) fn fit(self, conversation: &mut Conversation) {
        if self.is_unfitted {
            return;
        }
        conversation.keep_numbers();
        if self.result_order == ResultOrder::ByCalls {
            order_results(&mut conversation.messages);
        }
        if self.markup.calls == CallSyntax::Harmony {
            fit_harmony(conversation);
        }
        self.turns.join_systems(&mut conversation.messages);
        let had_system = conversation.system_text().is_some();
        if let Some(tools) = conversation.tools.take_if(|_| !self.tools.reads_tools) {
            describe(conversation, &tools);
        }
        let messages = &mut conversation.messages;
        if self.tools.needs_short_ids {
            shorten_ids(messages);
        }
        self.turns.split_calls(messages, self.result_order);
        messages.iter_mut().for_each(|message| self.fit_message(message));
        self.turns.move_system(messages, !had_system);
        self.turns.join_results(messages);
    }

    fn fit_message(self, message: &mut Message) {
        let text = message.content().unwrap_or_default();
        let content = if let Some(calls) = message.value.get("tool_calls") {
            let mut text = text.to_owned();
            if !self.tools.reads_calls || (self.tools.needs_null && !text.is_empty()) {
                append_calls(&mut text, calls, CallSyntax::Json, self.floats());
            }
            // Clients and data sets have null or an empty text beside a call.
            if text.is_empty() && self.tools.needs_null { Value::Null } else { text.into() }
        } else if message.role == Role::Tool && !self.tools.reads_results {
            let [open, close] = RESULT;
            let is_tagged = text.trim_start().starts_with(open);
            let text = if is_tagged { text.to_owned() } else { format!("{open}\n{text}\n{close}") };
            message.value.insert("role".into(), Role::User.name().into());
            text.into()
        } else {
            return;
        };
        message.value.insert("content".into(), content);
    }
}

/// Describes the tools at the end of the system message.
fn describe(conversation: &mut Conversation, tools: &Value) {
    match conversation.system_text() {
        Some(system) if describes(system, tools) => {}
        Some(_) => conversation.messages[0].surround("", &format!("\n\n{}", description(tools))),
        None => conversation.messages.insert(0, Message::added(description(tools))),
    }
}

/// Gives calls and results ids of nine characters. Those without an id belong together by their order.
fn shorten_ids(messages: &mut [Message]) {
    const LENGTH: usize = 9;
    let shorten = |owner: &mut Map<String, Value>, key: &str, count: &mut usize| {
        *count += 1;
        let id = owner.get(key).and_then(Value::as_str).map_or(format!("#{count}"), str::to_owned);
        if id.len() != LENGTH || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            owner.insert(key.into(), blake3::hash(id.as_bytes()).to_hex()[..LENGTH].into());
        }
    };
    let (mut calls, mut results) = (0, 0);
    for message in messages {
        if message.role == Role::Tool {
            shorten(&mut message.value, "tool_call_id", &mut results);
        }
        let own = message.value.get_mut("tool_calls").and_then(Value::as_array_mut);
        for call in own.into_iter().flatten().filter_map(Value::as_object_mut) {
            shorten(call, "id", &mut calls);
        }
    }
}

/// Returns whether a system message has the schemas of all tools already, as in Hermes's data sets.
fn describes(system: &str, tools: &Value) -> bool {
    let quotes =
        |word: &str| ['"', '\''].iter().any(|it| system.contains(&format!("{it}{word}{it}")));
    quotes("parameters") && functions(tools).all(|it| it["name"].as_str().is_some_and(quotes))
}

fn description(tools: &Value) -> String {
    let [before, after] = around_schemas();
    let lines: Vec<String> = functions(tools).map(Value::to_string).collect();
    format!("{before}{}{after}", lines.join("\n"))
}

/// Returns the texts of a description of tools before and after their schemas.
pub(super) fn around_schemas() -> [String; 2] {
    let [open, close] = CallSyntax::Json.pair();
    let after = format!(
        "\n</tools>\nTo call one, answer with:\n\
         {open}\n{{\"name\": \"function name\", \"arguments\": {{\"argument name\": \"value\"}}}}\n{close}\n\
         The result comes in <tool_response> tags. Then answer the question in plain text."
    );
    ["You can call these functions:\n<tools>\n".into(), after]
}

/// Mends what OpenAI's API allows and the template of gpt-oss refuses: a tool without a description, and a call with
/// both reasoning and text.
fn fit_harmony(conversation: &mut Conversation) {
    let tools = conversation.tools.iter_mut().filter_map(Value::as_array_mut).flatten();
    for function in tools.filter_map(|tool| tool.get_mut("function")?.as_object_mut()) {
        if function.get("description").is_none_or(Value::is_null) {
            function.insert("description".into(), "".into());
        }
    }
    for message in conversation.messages.iter_mut().filter(|it| it.value.contains_key("tool_calls"))
    {
        if let Some(Value::String(reasoning)) = message.value.get(REASONING_KEYS[0]) {
            let joined = format!("{reasoning}\n{}", message.content().unwrap_or_default());
            message.value.extend(REASONING_KEYS.map(|key| (key.to_owned(), joined.trim().into())));
            message.value.insert("content".into(), "".into());
        }
    }
}
