//! Tests and short forms of JSON values.

use fleetune_spec::abridge::abridged;
use serde_json::Value;

/// Formats a JSON value for an error message, shortened to 40 characters. It ends before the data
/// of a `data:` URL.
pub(crate) fn abbreviate(value: &Value) -> String {
    let mut text = value.to_string();
    if let Some(at) = text.find(";base64,") {
        text.replace_range(at.., "…");
    }
    format!("`{}`", abridged(&text, 40))
}

/// Returns whether a value is null or only white space.
pub(crate) fn is_blank(value: &Value) -> bool {
    value.is_null() || value.as_str().is_some_and(|text| text.trim_start().is_empty())
}

/// Only key of [`unsupported`].
pub(crate) const UNSUPPORTED: &str = "unsupported";

/// Returns the stand-in for a value that JSON cannot hold. It is an object, so it is harmless in a
/// column that nothing reads, and an error where text is expected.
pub(crate) fn unsupported(what: impl ToString) -> Value {
    serde_json::json!({UNSUPPORTED: what.to_string()})
}

/// Returns what the first [`unsupported`] in a value stands for, such as `#N/A`.
pub(crate) fn unsupported_in(value: &Value) -> Option<&str> {
    match value {
        Value::Object(fields) => match fields.get(UNSUPPORTED) {
            Some(Value::String(what)) if fields.len() == 1 && is_kind_of_cell(what) => Some(what),
            _ => fields.values().find_map(unsupported_in),
        },
        Value::Array(items) => items.iter().find_map(unsupported_in),
        _ => None,
    }
}

/// Returns whether a text is one that a reader gives to [`unsupported`]: an error of Excel, a date, or a
/// type of Arrow. A user's own JSON can have that key too.
fn is_kind_of_cell(what: &str) -> bool {
    const TYPES: &str = "Binary LargeBinary BinaryView FixedSizeBinary Timestamp Date Time Duration \
        Interval Decimal Map Union ListView LargeListView RunEndEncoded";
    let (word, rest) = what.split_at(what.find(|c: char| !c.is_alphabetic()).unwrap_or(what.len()));
    let is_type = TYPES.split(' ').any(|it| it == word) && !rest.starts_with(' ');
    let is_error = what.starts_with('#') && !what.contains(char::is_lowercase);
    is_type || is_error || matches!(what, "date" | "duration or date")
}

/// Reads a truth value of any type.
pub(crate) fn truth_of(value: &Value) -> Option<bool> {
    value.as_str().map_or_else(|| truth(&value.to_string()), truth)
}

/// Reads a truth value as spreadsheets, pandas and R write it.
pub(crate) fn truth(text: &str) -> Option<bool> {
    let is = |words: [&str; 3]| words.iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    let (yes, no) = (is(["true", "1", "1.0"]), is(["false", "0", "0.0"]));
    (yes || no).then_some(yes)
}
