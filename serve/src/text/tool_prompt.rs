//! Tools in a prompt. Many chat templates, such as SmolLM2's, drop `tools` and `tool_calls`. For
//! them, both are written into the text of the messages, in the Hermes format.

use fleetune_data::Tokenizer;
use serde_json::{Value, json};

use super::tool_calls::{CLOSE, OPEN};

/// Format in which a grammar makes a model write calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallFormat {
    Tagged,
    Bare,
}

/// What a chat template does with tools.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ToolSupport {
    reads_tools: bool,
    reads_calls: bool,
    pub(crate) format: CallFormat,
}

impl ToolSupport {
    pub(crate) fn of(tokenizer: &Tokenizer) -> Self {
        let template = tokenizer.tool_template().or(tokenizer.chat_template());
        let source = template.map_or("", |(source, _)| source);
        let reads_tools = source.contains("tools");
        let is_bare = reads_tools && !source.contains(OPEN);
        let format = if is_bare { CallFormat::Bare } else { CallFormat::Tagged };
        Self { reads_tools, reads_calls: source.contains("tool_calls"), format }
    }

    /// Writes into the messages what the template would drop. Their roles must have been checked.
    pub(crate) fn complete(self, messages: &mut Vec<Value>, tools: &[Value]) {
        if !self.reads_calls {
            messages.iter_mut().for_each(write_calls);
        }
        if self.reads_tools || tools.is_empty() {
            return;
        }
        let lines: Vec<String> = tools.iter().map(|tool| tool["function"].to_string()).collect();
        let text = format!(
            "You can call these functions:\n<tools>\n{}\n</tools>\nTo call one, answer with:\n\
             {OPEN}\n{{\"name\": \"function name\", \"arguments\": {{\"argument name\": \"value\"}}}}\n{CLOSE}\n\
             The result comes in <tool_response> tags. Then answer the question in plain text.",
            lines.join("\n")
        );
        match messages.first_mut().filter(|it| it["role"] == "system" || it["role"] == "developer")
        {
            Some(system) => surround(&mut system["content"], "", &format!("\n\n{text}")),
            None => messages.insert(0, json!({"role": "system", "content": text})),
        }
    }
}

/// Turns the calls of a message, or the result that it holds, into text.
fn write_calls(message: &mut Value) {
    if message["role"] == "tool" {
        message["role"] = "user".into();
        surround(&mut message["content"], "<tool_response>\n", "\n</tool_response>");
    }
    let write = |call: &Value| {
        let (name, arguments) = (&call["function"]["name"], &call["function"]["arguments"]);
        let arguments = arguments.as_str().map_or_else(|| arguments.to_string(), str::to_owned);
        format!("{OPEN}\n{{\"name\": {name}, \"arguments\": {arguments}}}\n{CLOSE}")
    };
    let calls: Vec<String> =
        message["tool_calls"].as_array().into_iter().flatten().map(write).collect();
    if !calls.is_empty() {
        let gap = if message["content"] == "" { "" } else { "\n" };
        surround(&mut message["content"], "", &format!("{gap}{}", calls.join("\n")));
    }
}

/// Adds text around a message's content. Content of a wrong kind stays, and is refused later.
fn surround(content: &mut Value, before: &str, after: &str) {
    match content {
        Value::String(text) => *text = format!("{before}{text}{after}"),
        Value::Array(parts) => {
            parts.insert(0, json!({"type": "text", "text": before}));
            parts.push(json!({"type": "text", "text": after}));
        }
        _ => {}
    }
}
