//! A request of OpenAI's Responses API, rewritten as one of the chat route. `StoredResponses` has
//! resolved its references, unless a program calls the server without its routes.

use std::sync::Arc;

use fleetune_data::Conversation;
use fleetune_spec::stored_responses::SEND_WHOLE_CONVERSATION;
use serde_json::{Map, Value, json};

use super::chat::mend_message;
use super::fields::{Fields, found, missing, wrong};
use super::tools::{nested, qualified_name};
use crate::error::{ApiError, quoted};

const INPUT: &str = "input";
const OF_CHAT: &str = "use /v1/chat/completions";
const UNSUPPORTED: [(&str, &str); 12] = [
    ("previous_response_id", SEND_WHOLE_CONVERSATION),
    ("conversation", "use `previous_response_id`"),
    ("context_management", "shorten `input`"),
    ("prompt", "use `instructions` and `input`"),
    ("background", "use `stream`"),
    ("moderation", "no model here moderates"),
    ("messages", "use `input`"),
    ("n", OF_CHAT),
    ("logprobs", OF_CHAT),
    ("top_logprobs", OF_CHAT),
    ("prompt_logprobs", OF_CHAT),
    ("return_token_ids", OF_CHAT),
];
/// Fields that a response repeats, each with its default as JSON.
const REPEATED: [(&str, &str); 11] = [
    ("instructions", "null"),
    ("max_output_tokens", "null"),
    ("metadata", "{}"),
    ("parallel_tool_calls", "true"),
    ("reasoning", "null"),
    ("store", "true"),
    ("temperature", "null"),
    ("text", r#"{"format":{"type":"text"}}"#),
    ("tool_choice", r#""auto""#),
    ("tools", "[]"),
    ("top_p", "null"),
];

/// Replaces the fields by those of a chat. Returns the members of a JSON object that the response
/// repeats; as text, which is far smaller than values.
pub(super) fn translate(fields: &mut Fields) -> Result<Arc<str>, ApiError> {
    refuse_unsupported(fields)?;
    let repeated = REPEATED.map(|(name, default)| match fields.get(name) {
        Value::Null => format!("\"{name}\":{default}"),
        value => format!("\"{name}\":{value}"),
    });
    fields.take::<Map<String, Value>>("metadata", "an object")?;
    if let Some(store) = fields.in_use("store").filter(|store| !store.is_boolean()) {
        return Err(wrong("store", &store, "true or false"));
    }
    let messages = messages(fields)?;
    fields.set("messages", Some(messages.into()));
    let max_tokens = fields.count("max_output_tokens")?;
    fields.set("max_tokens", max_tokens.map(Value::from));
    let tools = fields.take::<Vec<Value>>("tools", "a list of tools")?;
    fields.set("tools", tools.map(|tools| tools.into_iter().map(nested).collect()));
    let mut inner = |name, key| -> Result<_, ApiError> {
        let object = fields.take::<Map<String, Value>>(name, "an object")?;
        Ok(object.and_then(|mut it| it.swap_remove(key)))
    };
    let (effort, format) = (inner("reasoning", "effort")?, inner("text", "format")?);
    fields.set("reasoning_effort", effort);
    fields.set("text.format", format.map(nested));
    Ok(repeated.join(",").into())
}

fn refuse_unsupported(fields: &mut Fields) -> Result<(), ApiError> {
    fields.refuse(&UNSUPPORTED)?;
    fields.refuse(&[("response_format", "use `text.format`")])?;
    let include = fields.take::<Vec<String>>("include", "a list of texts")?.unwrap_or_default();
    // The other values concern items that no response has.
    if let Some(part) = include.iter().find(|part| part.ends_with("logprobs")) {
        return Err(ApiError::unsupported("include", &quoted(part), OF_CHAT));
    }
    match fields.value("truncation").filter(|mode| mode != "disabled") {
        Some(_) => {
            Err(ApiError::unsupported("truncation", "`truncation`", "use `truncate_prompt_tokens`"))
        }
        None => Ok(()),
    }
}

fn messages(fields: &mut Fields) -> Result<Vec<Value>, ApiError> {
    let instructions = fields.take::<String>("instructions", "a text")?.filter(|it| !it.is_empty());
    let mut messages =
        Vec::from_iter(instructions.map(|text| json!({"role": "system", "content": text})));
    let items = match fields.value(INPUT) {
        Some(Value::String(text)) => vec![json!({"role": "user", "content": text})],
        Some(Value::Array(items)) => items,
        Some(other) => return Err(wrong(INPUT, &other, "a text or a list of items")),
        None if messages.is_empty() && !fields.has("columns") => return Err(missing(INPUT)),
        None => Vec::new(),
    };
    for (index, item) in items.into_iter().enumerate() {
        let place = format!("`{INPUT}[{index}]`");
        let mut message = message(item, &place)?;
        // Only here can an error name the item.
        mend_message(&mut message)
            .map_err(|why| format!("{place} {why}"))
            .and_then(|()| Conversation::read(std::slice::from_ref(&message), &[], Map::new()))
            .map_err(|why| ApiError::invalid(INPUT, why.replacen("`messages[0]`", &place, 1)))?;
        match messages.last_mut() {
            Some(last) if last["role"] == "assistant" && message["role"] == "assistant" => {
                append(last, message);
            }
            _ => messages.push(message),
        }
    }
    Ok(messages)
}

/// Returns an item as a message of its own.
fn message(mut item: Value, place: &str) -> Result<Value, ApiError> {
    if !item.is_object() {
        let why = format!("{place} is {}, expected an object", found(&item));
        return Err(ApiError::invalid(INPUT, why));
    }
    let calling = |kind: &str, key: &str| {
        let call = json!({"name": qualified_name(&item), key: item[key]});
        let call = json!({"id": item["call_id"], "type": kind, kind: call});
        json!({"role": "assistant", "tool_calls": [call]})
    };
    Ok(match item["type"].as_str().unwrap_or("message") {
        "message" => ["role", "content"].map(|key| (key, item[key].take())).into_iter().collect(),
        "function_call" => calling("function", "arguments"),
        "custom_tool_call" => calling("custom", "input"),
        "function_call_output" | "custom_tool_call_output" => {
            json!({"role": "tool", "tool_call_id": item["call_id"], "content": item["output"]})
        }
        "reasoning" => {
            let text = ["content", "summary"].into_iter().find_map(|key| {
                let parts = item[key].as_array().filter(|parts| !parts.is_empty())?;
                Some(Vec::from_iter(parts.iter().filter_map(|it| it["text"].as_str())).join("\n"))
            });
            if text.is_none() && item["encrypted_content"].is_string() {
                let what = format!("the encrypted reasoning of {place}");
                return Err(ApiError::unsupported(INPUT, &what, "leave the item out"));
            }
            json!({"role": "assistant", "reasoning_content": text})
        }
        kind => {
            let what = format!("the type {} of {place}", quoted(kind));
            let instead = match kind {
                "item_reference" => SEND_WHOLE_CONVERSATION,
                _ => "send messages, reasoning, and calls with their outputs",
            };
            return Err(ApiError::unsupported(INPUT, &what, instead));
        }
    })
}

/// Adds an item of the assistant to its turn.
fn append(turn: &mut Value, mut item: Value) {
    for key in ["content", "tool_calls"] {
        let mut parts = list(turn[key].take());
        parts.extend(list(item[key].take()));
        turn[key] = parts.into();
    }
    match (&mut turn["reasoning_content"], item["reasoning_content"].take()) {
        (_, Value::Null) => {}
        (Value::String(earlier), Value::String(later)) => earlier.extend(["\n", &later]),
        (none, first) => *none = first,
    }
}

fn list(value: Value) -> Vec<Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items,
        one => vec![one],
    }
}
