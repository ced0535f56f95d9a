//! Errors of the parsers of YAML and JSON, in words that name the cause in a recipe.

use std::borrow::Cow;

use serde_json::Value;
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{Budget, Error, MessageFormatter, UserMessageFormatter};

use crate::limits::JSON_DEPTH_REFUSED;

/// Words errors of YAML. The parser adds the line.
#[derive(Debug)]
pub struct YamlWording;

impl MessageFormatter for YamlWording {
    fn format_message<'a>(&self, error: &'a Error) -> Cow<'a, str> {
        let Budget { max_depth, max_nodes, .. } = crate::yaml::budget();
        match error {
            Error::AliasError { error, .. } => self.format_message(error),
            Error::DuplicateMappingKey { key, .. } => {
                format!("the key `{}` is set twice; keep one", key.as_deref().unwrap_or("…")).into()
            }
            Error::MultipleDocuments { .. } => {
                "`---` begins a second document; give each recipe its own file".into()
            }
            Error::Budget { breach: BudgetBreach::Depth { .. }, .. } => {
                format!("more than {max_depth} levels of lists and mappings").into()
            }
            Error::Budget { breach: BudgetBreach::Nodes { .. }, .. } => {
                format!("more than {max_nodes} keys and values, with aliases expanded").into()
            }
            Error::Budget { .. }
            | Error::AliasReplayLimitExceeded { .. }
            | Error::AliasExpansionLimitExceeded { .. }
            | Error::AliasReplayStackDepthExceeded { .. } => {
                "too many anchors and aliases, or too much text with aliases expanded".into()
            }
            other => UserMessageFormatter.format_message(other),
        }
    }
}

/// Words an error of JSON.
pub(super) fn json(error: &serde_json::Error) -> String {
    let too_deep = format!("{JSON_DEPTH_REFUSED} or more levels of lists and objects");
    error.to_string().replace("recursion limit exceeded", &too_deep)
}

/// Says what a key expects instead of `value`. `fits` tells whether it would take another value.
pub(super) fn mistyped(
    value: &Value,
    error: &serde_json::Error,
    fits: impl Fn(Value) -> bool,
) -> String {
    let text = value.as_str().unwrap_or_default().trim();
    let is_number = |text: &str| text.parse().is_ok_and(|number| fits(Value::Number(number)));
    if is_number(text) {
        return "a number in quotation marks; remove them".into();
    }
    if is_number(&text.replace(',', ".")) {
        return "a number with a decimal comma; write a point".into();
    }
    if text.parse().is_ok_and(|truth| fits(Value::Bool(truth))) {
        return "true or false in quotation marks; remove them".into();
    }
    let error = error.to_string();
    if error.contains("untagged enum") {
        return "none of the forms that this key takes".into();
    }
    let Some((found, expected)) = error.rsplit_once(", expected ") else { return error };
    let expected = match expected {
        "f32" | "f64" => "a number",
        "u8" | "u16" | "u32" | "u64" | "usize" => "a whole number that is not negative",
        "i8" | "i16" | "i32" | "i64" => "a whole number",
        "a string" => "text",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "string or map" => "a name",
        _ if expected == "a map" || expected.starts_with("struct ") => "keys and values",
        other => other,
    };
    let found = found.replacen("unknown variant", "unknown value", 1);
    let found = found.replacen("unknown field", "unknown key", 1);
    match found.strip_prefix("invalid type: ").or_else(|| found.strip_prefix("invalid value: ")) {
        // The message of a single value shows it already.
        Some(_) if !value.is_object() && !value.is_array() => format!("expected {expected}"),
        Some(found) => format!("found {found}, expected {expected}"),
        None => format!("{found}, expected {expected}"),
    }
}
