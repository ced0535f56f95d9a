//! Rows that are conversations: `messages` of `role` and `content`, and ShareGPT's `conversations` of `from` and
//! `value`. Other columns add a system prompt, earlier turns, tools and variables of the chat template.

use serde_json::{Map, Value, json};

use super::calls::lists_tools;
use super::columns::{Columns, list, optional, text, text_if_any};
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::schema;
use crate::column_names::Trait;
use crate::values::abbreviate;

/// Column with variables of the chat template.
pub(super) const ARGUMENTS: &str = "chat_template_kwargs";
/// Variables of chat templates that the trainer sets.
const RESERVED: [&str; 5] =
    ["messages", "tools", "add_generation_prompt", "continue_final_message", "chat_template"];

/// Parses the messages of column `name`.
pub(crate) fn messages(columns: &Columns<'_>, name: &str) -> Result<Vec<Message>, String> {
    let items = list(columns, name)?.iter().enumerate();
    items
        .map(|(i, item)| Message::read(item).map_err(|why| format!("`{name}[{i}]` {why}")))
        .collect()
}

/// Puts the system prompt of a separate column before `messages`. As in Axolotl and LLaMA-Factory, the column is not used
/// if the messages begin with a system prompt of their own.
pub(crate) fn with_system(
    columns: &Columns<'_>,
    mut messages: Vec<Message>,
) -> Result<Vec<Message>, String> {
    for name in Trait::System.columns() {
        match messages.first().filter(|first| first.role == Role::System) {
            Some(first) => {
                if columns.peek(name).and_then(Value::as_str) == first.content() {
                    optional(columns, name);
                }
            }
            None => {
                if let Some(system) = text_if_any(columns, name)? {
                    messages.insert(0, Message::new(Role::System, system));
                }
            }
        }
    }
    Ok(messages)
}

/// Removes the prompt from an answer that repeats it.
pub(crate) fn without_prompt(prompt: &[Message], mut answer: Vec<Message>) -> Vec<Message> {
    let opens = usize::from(prompt.first().is_some_and(|first| first.role == Role::System));
    for prompt in [prompt, &prompt[opens..]] {
        if !prompt.is_empty() && answer.len() > prompt.len() && answer.starts_with(prompt) {
            return answer.split_off(prompt.len());
        }
    }
    answer
}

/// Reads earlier turns beside an instruction: LLaMA-Factory's `history`, a list of `[question, answer]`.
pub(crate) fn history(columns: &Columns<'_>) -> Result<Vec<Message>, String> {
    if optional(columns, "history").is_none() {
        return Ok(Vec::new());
    }
    let mut messages = Vec::new();
    for (i, item) in list(columns, "history")?.iter().enumerate() {
        match item.as_array().map(Vec::as_slice) {
            Some([Value::String(question), Value::String(answer)]) => {
                messages.push(Message::new(Role::User, question));
                messages.push(Message::new(Role::Assistant, answer));
            }
            None if item.is_object() => {
                messages.push(turn(item).map_err(|why| format!("`history[{i}]` {why}"))?);
            }
            _ => {
                return Err(format!(
                    "`history[{i}]` is {}, expected a list of a question and its answer",
                    abbreviate(item)
                ));
            }
        }
    }
    Ok(messages)
}

/// Makes a conversation of messages and the columns `tools` and `chat_template_kwargs`.
pub(crate) fn conversation(
    messages: Vec<Message>,
    columns: &Columns<'_>,
) -> Result<Conversation, String> {
    let mut conversation = Conversation::new(messages)?;
    if let Some(tools) = optional(columns, "tools").map(tools).transpose()?.flatten() {
        conversation.set_tools(tools);
    }
    conversation.arguments = arguments(columns)?;
    Ok(conversation)
}

/// Reads a list of function descriptions or its JSON text. Adds the `function` envelope that chat templates expect, if it
/// is missing.
fn tools(value: &Value) -> Result<Option<Value>, String> {
    let items = match value {
        _ if !lists_tools(value) => return Ok(None),
        Value::String(text) => {
            serde_json::from_str(text).map_err(|e| format!("column `tools`: {e}"))?
        }
        other => schema::without_null_padding(other),
    };
    let Value::Array(items) = items else {
        return Err(format!("column `tools` is {}, expected a list", abbreviate(&items)));
    };
    let mut tools = Vec::with_capacity(items.len());
    for (i, item) in items.into_iter().enumerate() {
        let mut item = match item {
            Value::String(text) => {
                serde_json::from_str(&text).map_err(|e| format!("`tools[{i}]`: {e}"))?
            }
            other => other,
        };
        if !item["function"].is_object() {
            if !item["name"].is_string() {
                return Err(format!(
                    "`tools[{i}]` is {}, expected an object with `name` or `function`",
                    abbreviate(&item)
                ));
            }
            item = json!({"type": "function", "function": item});
        }
        // Axolotl also reads parameters as JSON text, because a column store cannot hold different schemas.
        if let Some(text) = item["function"]["parameters"].as_str() {
            let read = serde_json::from_str(text);
            item["function"]["parameters"] = read.map_err(|e| {
                format!("`tools[{i}]` with parameters that are not valid JSON: {e}")
            })?;
        }
        tools.push(item);
    }
    Ok(if tools.is_empty() { None } else { Some(tools.into()) })
}

/// Reads TRL's `chat_template_kwargs`: further variables of the chat template, as an object or its JSON text.
fn arguments(columns: &Columns<'_>) -> Result<Map<String, Value>, String> {
    let mut arguments = optional(columns, ARGUMENTS).map(object).transpose()?.unwrap_or_default();
    arguments.retain(|_, value| !value.is_null());
    check_arguments(&arguments).map_err(|why| format!("column {why}"))?;
    Ok(arguments)
}

/// Refuses variables that rendering sets.
pub(super) fn check_arguments(arguments: &Map<String, Value>) -> Result<(), String> {
    let mut set = arguments.iter().filter(|(_, value)| !value.is_null()).map(|(key, _)| key);
    match set.find(|key| RESERVED.contains(&key.as_str()) || key.starts_with("__")) {
        Some(key) => Err(format!("`{ARGUMENTS}` sets `{key}`, which the trainer sets")),
        None => Ok(()),
    }
}

/// Parses the value of [`ARGUMENTS`].
pub(super) fn object(value: &Value) -> Result<Map<String, Value>, String> {
    let read = match value {
        Value::String(text) if text.trim().is_empty() => return Ok(Map::new()),
        Value::String(text) => {
            serde_json::from_str(text).map_err(|e| format!("column `{ARGUMENTS}`: {e}"))?
        }
        other => other.clone(),
    };
    match read {
        Value::Object(arguments) => Ok(arguments),
        other => Err(format!("column `{ARGUMENTS}` is {}, expected an object", abbreviate(&other))),
    }
}

/// Reads the column `name` with [`turn`], after the system prompt of the row.
pub(super) fn dialogue(columns: &Columns<'_>, name: &str) -> Result<Vec<Message>, String> {
    with_system(columns, turns(list(columns, name)?, name)?)
}

/// Reads a list of messages with [`turn`].
pub(super) fn turns(items: &[Value], name: &str) -> Result<Vec<Message>, String> {
    let items = items.iter().enumerate();
    items.map(|(i, item)| turn(item).map_err(|why| format!("`{name}[{i}]` {why}"))).collect()
}

/// Parses one message with `from` and `value`, or with `role` and `content`.
pub(crate) fn turn(item: &Value) -> Result<Message, String> {
    let object =
        item.as_object().ok_or_else(|| format!("is {}, expected an object", abbreviate(item)))?;
    let keys = Columns::new(object);
    if keys.peek("role").is_some() {
        return Message::read(item);
    }
    let from = text(&keys, "from")?;
    let role = match from {
        "function_call" => Some(Role::Assistant),
        name => Role::of(name),
    };
    let role = role.ok_or_else(|| {
        format!(
            "is from `{from}`, expected human, gpt, system, function_call or observation; \
             `message_roles` translates other names"
        )
    })?;
    let value = text(&keys, "value")?;
    let mut turn = object.clone();
    turn.insert("role".into(), role.name().into());
    if from == "function_call" {
        turn.insert("tool_calls".into(), calls(value)?);
        turn.insert("content".into(), "".into());
    } else {
        turn.insert("content".into(), value.into());
    }
    turn.shift_remove("from");
    turn.shift_remove("value");
    Message::read(&turn.into())
}

/// Parses a `function_call`: the JSON of one call or of several.
fn calls(text: &str) -> Result<Value, String> {
    let value: Value = serde_json::from_str(text)
        .map_err(|e| format!("is a function call that is not valid JSON: {e}"))?;
    let calls = match value {
        Value::Array(calls) if !calls.is_empty() => calls,
        one => vec![one],
    };
    calls
        .into_iter()
        .map(|call| match call.get("name") {
            Some(Value::String(_)) => Ok(json!({"type": "function", "function": call})),
            _ => Err(format!("is a function call without a `name`: {}", abbreviate(&call))),
        })
        .collect()
}
