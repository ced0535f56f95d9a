//! `id2label`: names in place of the codes in a row's answer.

use fleetune_spec::recipe::{DataFormat, DataSettings};
use serde_json::{Map, Value};

use super::names::name_as_written;
use super::templates::{Part, Templates};
use crate::values::{abbreviate, is_blank};

/// Most codes that an error lists.
const CODES_SHOWN_MAX: usize = 12;

/// Returns whether the settings name any label.
pub(super) fn are_named(settings: &DataSettings) -> bool {
    settings.id2label.as_ref().is_some_and(|names| !names.is_empty())
}

/// Returns the columns of a row that hold labels: two of a pair, and else at most one.
pub(super) fn columns(
    row: &Map<String, Value>,
    settings: &DataSettings,
    templates: &Templates,
) -> Result<Vec<String>, String> {
    let written = |name: &&str| name_as_written(row, name, settings);
    let pair: Vec<String> = ["chosen", "rejected"].iter().filter_map(written).collect();
    if pair.len() == 2 {
        return Ok(pair);
    }
    // KTO's `label` is a verdict on the answer.
    let usual = &["label", "output", "completion", "answer"]
        [usize::from(settings.format == DataFormat::Kto)..];
    let mut mapped = usual.iter().filter(|name| settings.names.columns.contains_key(**name));
    if let Some(column) = mapped.find_map(written) {
        return Ok(vec![column]);
    }
    Ok(match templates.render(Part::Answer, row, settings)? {
        Some(answer) if answer.columns.len() == 1 => answer.columns.into_iter().collect(),
        _ => Vec::from_iter(usual.iter().find_map(written)),
    })
}

/// Returns a label or a list of them with their names. Names and empty cells stay.
pub(super) fn named(cell: &Value, settings: &DataSettings) -> Result<Value, String> {
    let Some(names) = settings.id2label.as_ref().filter(|_| !is_blank(cell)) else {
        return Ok(cell.clone());
    };
    let code = match cell {
        Value::Array(all) => return all.iter().map(|one| named(one, settings)).collect(),
        Value::String(text) => text.trim().to_owned(),
        other => other.to_string(),
    };
    let of_truth = |word: &str, number: &str| {
        let name = names.iter().find(|(it, _)| it.eq_ignore_ascii_case(word) || *it == number);
        name.filter(|_| code.eq_ignore_ascii_case(word)).map(|(_, name)| name)
    };
    let name = names
        .get(&code)
        .or_else(|| names.values().find(|name| name.trim() == code))
        // pandas writes 1 as 1.0 if other rows have no label.
        .or_else(|| names.get(code.strip_suffix(".0")?))
        .or_else(|| of_truth("true", "1"))
        .or_else(|| of_truth("false", "0"));
    name.map(|name| name.as_str().into()).ok_or_else(|| {
        let codes: Vec<_> = names.keys().take(CODES_SHOWN_MAX).map(String::as_str).collect();
        let more = if names.len() > codes.len() { ", …" } else { "" };
        format!(
            "has the label {}, and `id2label` names only {}{more}; name it, or leave the row out",
            abbreviate(cell),
            codes.join(", ")
        )
    })
}
