//! Tools in a prompt. Many chat templates, such as SmolLM2's, drop `tools` and `tool_calls`. For
//! them, both are written into the text of the messages, in the Hermes format.

use fleetune_data::{CallSyntax, ChatTemplate, Markup};
use fleetune_model::generate::TextCodec;
use serde_json::{Value, json};

const OPEN: &str = CallSyntax::Json.pair()[0];
const CLOSE: &str = CallSyntax::Json.pair()[1];

/// What a chat template does with tools.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ToolSupport {
    reads_tools: bool,
    reads_calls: bool,
    /// Whether calls in JSON have no tags, as Llama 3's.
    pub(crate) is_bare: bool,
    /// Markup of answers, with the notation of calls that the prompt asks for.
    pub(crate) markup: Markup,
}

impl ToolSupport {
    pub(crate) fn of(codec: &TextCodec) -> Self {
        let tokenizer = codec.tokenizer();
        let template = tokenizer.tool_template().or(tokenizer.chat_template());
        let source = template.map_or("", |(source, _)| source);
        let reads_tools = source.contains("tools");
        let is_bare = reads_tools && !source.contains(OPEN);
        let mut markup = codec.template().map(ChatTemplate::markup).unwrap_or_default();
        if !reads_tools && markup.calls != CallSyntax::Harmony {
            markup.calls = CallSyntax::Json;
        }
        let reads_calls = source.contains("tool_calls")
            || codec.template().is_some_and(ChatTemplate::writes_calls_as_text);
        Self { reads_tools, reads_calls, is_bare, markup }
    }

    /// Writes into the messages what the template would drop. Their roles must have been checked.
    pub(crate) fn complete(self, messages: &mut Vec<Value>, tools: &mut [Value]) {
        if self.markup.calls == CallSyntax::Harmony {
            fit_harmony(messages, tools);
        }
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

/// Mends what OpenAI's API allows and the template of gpt-oss refuses: a tool without a description, and a call with
/// both reasoning and text.
fn fit_harmony(messages: &mut [Value], tools: &mut [Value]) {
    for tool in tools.iter_mut().filter(|tool| tool["function"]["description"].is_null()) {
        tool["function"]["description"] = "".into();
    }
    for message in messages.iter_mut().filter(|message| message["tool_calls"][0].is_object()) {
        if let (Some(reasoning), Some(text)) =
            (message["reasoning_content"].as_str(), message["content"].as_str())
        {
            message["reasoning_content"] = format!("{reasoning}\n{text}").trim().into();
            message["content"] = "".into();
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
