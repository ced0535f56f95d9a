//! Types of columns that arrive as text, as all cells of a table do. What the row format needs
//! decides, so a row means the same in every kind of file.

use fleetune_spec::recipe::{DataFormat, DataSettings};
use serde_json::{Map, Value};

use super::chats::{self, ARGUMENTS};
use crate::chat::template::json_answer;
use crate::column_names::Trait;
use crate::literal::parse_literal;
use crate::values::truth;

/// Parses the text of columns that cannot be text. Text that is no list stays, and is an error
/// where a list is read.
pub(super) fn parse_lists(row: &mut Map<String, Value>, format: DataFormat) {
    if format == DataFormat::Text {
        return;
    }
    for (name, value) in row.iter_mut() {
        let Value::String(text) = value else { continue };
        let parsed = match name.as_str() {
            name if Trait::List.applies_to(name) && text.trim().is_empty() => Some(Value::Null),
            name if Trait::List.applies_to(name) => {
                parse_literal(text).ok().filter(Value::is_array)
            }
            // Their readers take JSON text, in which a null is meant and no padding.
            "tools" | ARGUMENTS if serde_json::from_str::<serde::de::IgnoredAny>(text).is_err() => {
                parse_literal(text).ok()
            }
            name if format == DataFormat::Kto && Trait::Verdict.applies_to(name) => {
                truth(text).map(Value::Bool)
            }
            _ => None,
        };
        if let Some(parsed) = parsed {
            *value = parsed;
        }
    }
    let messages = row.iter_mut().filter(|(name, _)| Trait::Messages.applies_to(name));
    messages.for_each(|(_, list)| parse_items(list));
}

/// Parses the items of a list of messages that are JSON text. `datasets` writes them so to CSV if
/// the messages differ in their keys.
fn parse_items(list: &mut Value) {
    for item in list.as_array_mut().into_iter().flatten() {
        if let Some(Ok(message @ Value::Object(_))) = item.as_str().map(serde_json::from_str) {
            *item = message;
        }
    }
}

/// Parses the columns that are either text or messages. An answer that only looks like messages,
/// after a prompt in plain text, is what the model should write, and stays text.
pub(super) fn parse_messages(
    row: &mut Map<String, Value>,
    format: DataFormat,
    settings: &DataSettings,
) -> Result<(), String> {
    let mut together = |names: &[&str]| parse_together(row, names, settings);
    match format {
        DataFormat::PromptCompletion => drop(together(&["prompt", "completion"])?),
        DataFormat::Kto if together(&["prompt"])? => drop(together(&["completion"])?),
        DataFormat::Preference => {
            together(&["prompt"])?;
            together(&["chosen", "rejected"])?;
        }
        _ => {}
    }
    Ok(())
}

/// Returns whether a cell is a list of messages, or the text of one.
pub(super) fn are_messages(cell: &Value) -> bool {
    match cell {
        Value::String(text) => matches!(messages(text, None), Some(Ok(Value::Array(_)))),
        other => other.get(0).is_some_and(|first| chats::turn(first).is_ok()),
    }
}

/// Parses a prompt that is the text of a list of messages, although its completion is plain text.
pub(super) fn parse_prompt_of_text(
    row: &mut Map<String, Value>,
    format: DataFormat,
    settings: &DataSettings,
) -> Result<(), String> {
    if format == DataFormat::PromptCompletion && row.get("prompt").is_some_and(are_messages) {
        parse_prompt(row, format, settings)?;
    }
    Ok(())
}

/// Writes an answer that is an object or a list as JSON text, where the format needs text. Messages
/// stay, and are an error there. Returns whether it wrote a list.
pub(super) fn write_json_answer(row: &mut Map<String, Value>, format: DataFormat) -> bool {
    let name = match format {
        DataFormat::Alpaca => "output",
        DataFormat::PromptCompletion if row.get("prompt").is_some_and(Value::is_string) => {
            "completion"
        }
        _ => return false,
    };
    if let Some(cell) = row.get_mut(name)
        && (cell.is_object() || cell.is_array())
        && chats::turn(cell.get(0).unwrap_or(&*cell)).is_err()
    {
        let is_list = cell.is_array();
        *cell = json_answer(cell.take());
        return is_list;
    }
    false
}

/// Parses the columns that make a prompt and are either text or messages.
pub(super) fn parse_prompt(
    row: &mut Map<String, Value>,
    format: DataFormat,
    settings: &DataSettings,
) -> Result<(), String> {
    match format {
        DataFormat::Preference => parse_messages(row, format, settings),
        DataFormat::PromptCompletion | DataFormat::Tokenized => {
            parse_together(row, &["prompt"], settings).map(drop)
        }
        _ => Ok(()),
    }
}

/// Parses the columns `names` if all of them are messages, and returns whether they are.
fn parse_together(
    row: &mut Map<String, Value>,
    names: &[&str],
    settings: &DataSettings,
) -> Result<bool, String> {
    let role_key = settings.names.message_keys.get("role").map(String::as_str);
    let mut parsed = Vec::new();
    for name in names {
        match row.get(*name) {
            Some(Value::Array(_) | Value::Object(_)) => {}
            Some(Value::String(text)) => match messages(text, role_key) {
                Some(messages) => parsed.push((*name, messages)),
                None => return Ok(false),
            },
            _ => return Ok(false),
        }
    }
    for (name, messages) in parsed {
        let why = |why| format!("column `{name}` begins as a list of messages, but at {why}");
        row.insert(name.into(), messages.map_err(why)?);
    }
    Ok(true)
}

/// Parses a text that is a message or a list of them. Returns `None` for any other text.
fn messages(text: &str, role_key: Option<&str>) -> Option<Result<Value, String>> {
    let text = text.trim_start();
    let first = text.strip_prefix('[').unwrap_or(text).trim_start();
    let first = first.strip_prefix('\'').unwrap_or(first).strip_prefix('{')?;
    let is_message = |value: &Value| {
        let has = |key: &str| value.get(key).is_some();
        (has("role") && (has("content") || has("tool_calls")))
            || (has("from") && has("value"))
            || role_key.is_some_and(has)
    };
    let mut parsed = parse_literal(text);
    parsed.iter_mut().for_each(parse_items);
    match parsed {
        Ok(Value::Array(items)) => items.iter().all(is_message).then(|| Ok(items.into())),
        Ok(one) => is_message(&one).then_some(Ok(one)),
        Err(why) => {
            let key = first.trim_start().split(['"', '\'']).nth(1)?;
            let is_list = text.starts_with('[');
            (is_list && ["role", "content", "from"].contains(&key)).then_some(Err(why))
        }
    }
}
