//! One call, under any of the names that its parts have.

use serde_json::{Value, json};

use super::{Object, take};
use crate::literal::parse_literal;
use crate::values::abbreviate;

/// Keys of the arguments: OpenAI's, LangChain's, Llama's and Anthropic's.
const ARGUMENTS: [&str; 4] = ["arguments", "args", "parameters", "input"];
/// Keys beside the function that say nothing about it.
const ENVELOPE: [&str; 4] = ["id", "type", "index", "cache_control"];

/// Reads one call, a list of them, or the text of either.
pub(super) fn all_of(value: Value) -> Result<Vec<Value>, String> {
    let items = match parsed(value).map_err(|why| format!("that is not valid JSON: {why}"))? {
        Value::Array(items) => items,
        one => vec![one],
    };
    items.into_iter().map(standard).collect()
}

/// Returns `{"type": "function", "function": {"name": …, "arguments": {…}}}`, with the call's `id`. A call that has this
/// form keeps the order of its keys. An error continues the words "a call".
pub(super) fn standard(call: Value) -> Result<Value, String> {
    let call = parsed(call).map_err(|why| format!("that is not valid JSON: {why}"))?;
    let Value::Object(mut call) = call else {
        return Err(format!("that is {}, expected an object", abbreviate(&call)));
    };
    if let Some(Value::Object(function)) = call.get_mut("function") {
        complete(function)?;
        return Ok(call.into());
    }
    let id = take(&mut call, "id");
    call.retain(|key, value| !value.is_null() && !ENVELOPE.contains(&key.as_str()));
    complete(&mut call)?;
    let mut function = Object::from_iter(call.shift_remove_entry("name"));
    function.extend(call);
    let mut call = json!({"type": "function", "function": function});
    if let Some(id) = id {
        call["id"] = id;
    }
    Ok(call)
}

/// Checks the name of a function, and makes an object of its arguments.
fn complete(function: &mut Object) -> Result<(), String> {
    if function.get("name").and_then(Value::as_str).is_none_or(str::is_empty) {
        return Err(format!("without a `name`: {}", abbreviate(&json!(function))));
    }
    function.retain(|key, value| !value.is_null() || key == ARGUMENTS[0]);
    let mut keys =
        ARGUMENTS.into_iter().filter(|key| function.get(*key).is_some_and(|it| !it.is_null()));
    let given = match (keys.next(), keys.next()) {
        (Some(one), Some(other)) => {
            return Err(format!("with both `{one}` and `{other}`; keep one"));
        }
        (Some("arguments"), _) => function["arguments"].take(),
        (Some(key), _) => take(function, key).unwrap_or_default(),
        (None, _) => match function
            .keys()
            .find(|key| !["name", "arguments"].contains(&key.as_str()))
        {
            Some(key) => return Err(format!("with `{key}` and no `arguments`; rename that key")),
            None => Value::Null,
        },
    };
    // Some clients encode an object twice.
    let arguments = parsed(given).and_then(parsed);
    let arguments = match arguments
        .map_err(|why| format!("with arguments that are not valid JSON: {why}"))?
    {
        Value::Null => Object::new(),
        Value::Object(arguments) => arguments,
        other => {
            return Err(format!("with the arguments {}, expected an object", abbreviate(&other)));
        }
    };
    function.insert("arguments".into(), arguments.into());
    Ok(())
}

/// Parses a text in JSON or in Python's notation. A blank one is null.
fn parsed(value: Value) -> Result<Value, String> {
    match value {
        Value::String(text) if text.trim().is_empty() => Ok(Value::Null),
        Value::String(text) => parse_literal(&text),
        other => Ok(other),
    }
}
