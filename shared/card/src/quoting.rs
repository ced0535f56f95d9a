//! Users' text in YAML, Python and Markdown, where it stays text.

use fleetune_shared::recipe::read_values;
use serde_json::Value;

/// Returns the line `key: value`, which reads as the same value and is safe for a terminal.
#[must_use]
pub fn yaml_line(key: &str, value: &Value) -> String {
    format!("{}: {}", text(key), flow(value))
}

fn flow(value: &Value) -> String {
    match value {
        Value::String(own) => text(own),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", "))
        }
        Value::Object(keys) => {
            let keys: Vec<String> = keys.iter().map(|(key, value)| yaml_line(key, value)).collect();
            format!("{{{}}}", keys.join(", "))
        }
        Value::Number(number) => {
            let text = number.to_string();
            text.strip_suffix(".0").unwrap_or(&text).to_owned()
        }
        Value::Null | Value::Bool(_) => value.to_string(),
    }
}

/// Returns a text as it is if YAML reads it so, and else in quotation marks.
fn text(own: &str) -> String {
    let is_simple = own.starts_with(|c: char| c.is_ascii_alphabetic() || "./".contains(c))
        && own.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_simple && read_values(&format!("key: {own}")).is_ok_and(|read| read["key"] == own) {
        return own.to_owned();
    }
    quoted(own)
}

/// Returns a text as a string of YAML and of Python, on one line.
pub(crate) fn quoted(text: &str) -> String {
    escaped(&Value::from(text).to_string(), "")
}

/// Returns a text as a code span, which is also safe in a heading and in a cell of a table.
pub(crate) fn code(text: &str) -> String {
    format!("`{}`", escaped(if text.is_empty() { " " } else { text }, "`|"))
}

/// Returns keys as a block of YAML. No line can close it, since each begins with a key.
pub(crate) fn yaml_block<'a>(keys: impl IntoIterator<Item = (&'a String, &'a Value)>) -> String {
    let lines = Vec::from_iter(keys.into_iter().map(|(key, value)| yaml_line(key, value)));
    format!("```yaml\n{}\n```", lines.join("\n"))
}

/// Escapes `symbols`, and characters that end a line, change its direction or are invalid in YAML.
fn escaped(text: &str, symbols: &str) -> String {
    let escape = |c: char| {
        let is_special = matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}')
            || matches!(c, '\u{2066}'..='\u{2069}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}');
        match is_special || c.is_control() || symbols.contains(c) {
            true => format!("\\u{:04x}", u32::from(c)),
            false => c.to_string(),
        }
    };
    text.chars().map(escape).collect()
}
