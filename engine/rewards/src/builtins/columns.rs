//! Cells of the rows that rewards read.

use std::collections::BTreeSet;

use fleetune_spec::RewardInput;
use serde_json::{Map, Value};

/// Returns the cell that a reward's `column` names: a column, in any letter case, or a path such
/// as `reward_model.ground_truth` through objects, lists and their JSON text. Inside null, all is null.
#[must_use]
pub fn named_cell(columns: &Map<String, Value>, name: &str) -> Option<Value> {
    let column = |name: &str| {
        let folded = || columns.iter().find(|(key, _)| key.trim().eq_ignore_ascii_case(name));
        columns.get(name).or_else(|| Some(folded()?.1)).cloned()
    };
    let mut keys = name.split('.');
    column(name).or_else(|| {
        let root = column(keys.next()?)?;
        keys.try_fold(root, inner)
    })
}

fn inner(cell: Value, key: &str) -> Option<Value> {
    match cell {
        Value::Object(mut object) => object.remove(key),
        Value::Array(items) => items.into_iter().nth(key.parse().ok()?),
        Value::String(text) if !text.trim().is_empty() => {
            inner(serde_json::from_str(&text).ok()?, key)
        }
        Value::String(_) | Value::Null => Some(Value::Null),
        Value::Bool(_) | Value::Number(_) => None,
    }
}

/// Refuses a column that none of the rows has.
pub(crate) fn require(answers: &[RewardInput], column: &str) -> Result<(), String> {
    if answers.is_empty()
        || answers.iter().any(|answer| named_cell(&answer.columns, column).is_some())
    {
        return Ok(());
    }
    let names: BTreeSet<_> = answers.iter().flat_map(|answer| answer.columns.keys()).collect();
    let names: Vec<_> = names.iter().map(|name| format!("`{name}`")).collect();
    let others = if names.is_empty() { "no other".to_owned() } else { names.join(", ") };
    Err(format!(
        "the data has no column `{column}`; besides the prompt it has {others}; the option `column` names one"
    ))
}

/// Returns a cell unless it is absent or null.
pub(super) fn cell(answer: &RewardInput, column: &str) -> Option<Value> {
    named_cell(&answer.columns, column).filter(|value| !value.is_null())
}

/// Returns the texts of a column, as [`texts_in`] does.
pub(super) fn texts(answer: &RewardInput, column: &str) -> Result<Vec<String>, String> {
    texts_in(cell(answer, column).unwrap_or_default()).ok_or_else(|| {
        format!(
            "the column `{column}` has nested values, expected texts or numbers; name one as \
             `{column}.KEY`, or read it with an `expression`"
        )
    })
}

/// Returns the text of a cell, or those of its items if it is a list; `None` for nested values.
/// Blank ones are left out, because a table has them in place of null.
pub(crate) fn texts_in(cell: Value) -> Option<Vec<String>> {
    let items = match cell {
        Value::Array(items) => items,
        single => vec![single],
    };
    let text = |item: &Value| match item {
        Value::String(text) => Some(text.clone()),
        Value::Array(_) | Value::Object(_) => None,
        other => Some(other.to_string()),
    };
    let is_blank =
        |item: &Value| item.is_null() || item.as_str().is_some_and(|it| it.trim().is_empty());
    items.iter().filter(|item| !is_blank(item)).map(text).collect()
}
