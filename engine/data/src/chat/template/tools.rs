//! Tools, calls and results in the form that a template takes. Many templates, such as SmolLM2's, drop `tools` and
//! `tool_calls`. For them, both are written into the text of the messages, in the Hermes format.

use serde_json::Value;

use super::markup::{CallSyntax, Markup};
use super::reshape::{append_calls, functions};
use super::traits::TemplateTraits;
use crate::chat::conversation::{Conversation, Message, REASONING_KEYS, Role};

const RESULT: [&str; 2] = ["<tool_response>", "</tool_response>"];

impl TemplateTraits {
    /// Returns the markup with the notation of calls that a prompt asks for.
    pub(super) fn reply_markup(self) -> Markup {
        let is_own = self.tools.reads_tools || self.markup.calls == CallSyntax::Harmony;
        Markup { calls: if is_own { self.markup.calls } else { CallSyntax::Json }, ..self.markup }
    }

    /// Writes into the messages what the template would drop or refuse. Returns the number of messages that it added
    /// at the start.
    pub(super) fn fit_tools(self, conversation: &mut Conversation) -> usize {
        if self.is_released {
            return 0;
        }
        if self.markup.calls == CallSyntax::Harmony {
            fit_harmony(conversation);
        }
        conversation.messages.iter_mut().for_each(|message| self.fit_message(message));
        let Some(tools) = conversation.tools.take_if(|_| !self.tools.reads_tools) else { return 0 };
        let whole = match conversation.system_text() {
            Some(system) if describes(system, &tools) => return 0,
            Some(system) => format!("{system}\n\n{}", description(&tools)),
            None => {
                conversation.messages.insert(0, Message::new(Role::System, description(&tools)));
                return 1;
            }
        };
        conversation.messages[0].value.insert("content".into(), whole.into());
        0
    }

    fn fit_message(self, message: &mut Message) {
        let text = message.content().unwrap_or_default();
        let content = if let Some(calls) = message.value.get("tool_calls") {
            let mut text = text.to_owned();
            if !self.tools.reads_calls {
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

/// Returns whether a system message has the schemas of all tools already, as in Hermes's data sets.
fn describes(system: &str, tools: &Value) -> bool {
    let quotes =
        |word: &str| ['"', '\''].iter().any(|it| system.contains(&format!("{it}{word}{it}")));
    quotes("parameters") && functions(tools).all(|it| it["name"].as_str().is_some_and(quotes))
}

fn description(tools: &Value) -> String {
    let [open, close] = CallSyntax::Json.pair();
    let lines: Vec<String> = functions(tools).map(Value::to_string).collect();
    format!(
        "You can call these functions:\n<tools>\n{}\n</tools>\nTo call one, answer with:\n\
         {open}\n{{\"name\": \"function name\", \"arguments\": {{\"argument name\": \"value\"}}}}\n{close}\n\
         The result comes in <tool_response> tags. Then answer the question in plain text.",
        lines.join("\n")
    )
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
