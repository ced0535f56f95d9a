//! Tests and short forms of JSON values.

use serde_json::Value;

/// Formats a JSON value for an error message, shortened to 40 characters.
pub(crate) fn abbreviate(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(40) {
        Some((at, _)) => format!("`{}…`", &text[..at]),
        None => format!("`{text}`"),
    }
}

/// Returns whether a value is null or only white space.
pub(crate) fn is_blank(value: &Value) -> bool {
    value.is_null() || value.as_str().is_some_and(|text| text.trim_start().is_empty())
}
