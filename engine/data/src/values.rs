//! Tests and short forms of JSON values.

use fleetune_spec::internal::abridged;
use serde_json::Value;

/// Formats a JSON value for an error message, shortened to 40 characters.
pub(crate) fn abbreviate(value: &Value) -> String {
    format!("`{}`", abridged(&value.to_string(), 40))
}

/// Returns whether a value is null or only white space.
pub(crate) fn is_blank(value: &Value) -> bool {
    value.is_null() || value.as_str().is_some_and(|text| text.trim_start().is_empty())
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
