//! Cells of the rows that rewards read.

use std::collections::BTreeSet;

use fleetune_spec::RewardInput;
use serde_json::Value;

/// Refuses a column that none of the rows has.
pub(super) fn require(answers: &[RewardInput], column: &str) -> Result<(), String> {
    if answers.is_empty() || answers.iter().any(|answer| answer.columns.contains_key(column)) {
        return Ok(());
    }
    let names: BTreeSet<_> = answers.iter().flat_map(|answer| answer.columns.keys()).collect();
    let names: Vec<_> = names.into_iter().map(|name| format!("`{name}`")).collect();
    let others = if names.is_empty() { "no other".to_owned() } else { names.join(", ") };
    Err(format!("the data has no column `{column}`; besides the prompt it has {others}"))
}

/// Returns a cell unless it is absent or null.
pub(super) fn cell<'a>(answer: &'a RewardInput, column: &str) -> Option<&'a Value> {
    answer.columns.get(column).filter(|value| !value.is_null())
}

/// Returns the text of a cell, or those of its items if it is a list. Blank ones are left out,
/// because a table has them in place of null.
pub(super) fn texts(answer: &RewardInput, column: &str) -> Result<Vec<String>, String> {
    let items = match cell(answer, column) {
        None => &[],
        Some(Value::Array(items)) => items.as_slice(),
        Some(single) => std::slice::from_ref(single),
    };
    let text = |item: &Value| match item {
        Value::String(text) => Ok(text.clone()),
        Value::Array(_) | Value::Object(_) => Err(format!(
            "the column `{column}` has nested values, expected texts or numbers; read it with an \
             `expression`"
        )),
        other => Ok(other.to_string()),
    };
    let is_blank =
        |item: &Value| item.is_null() || item.as_str().is_some_and(|it| it.trim().is_empty());
    items.iter().filter(|item| !is_blank(item)).map(text).collect()
}
