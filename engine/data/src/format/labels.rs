//! `id2label`: names in place of the codes in a row's answer.

use fleetune_spec::labels::{LabelSet, Naming, SetFilter};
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

/// Returns the filter `labels` of the template of the answer.
pub(super) fn set_filter(settings: &DataSettings) -> Option<SetFilter> {
    SetFilter::of(Part::Answer.source(settings)?)
}

/// Returns a label, a list or a set of them with their names. Names and empty cells stay, and a mark
/// of an unlabelled row becomes null.
pub(super) fn named(cell: &Value, settings: &DataSettings) -> Result<Value, String> {
    let Some(names) = &settings.id2label else { return Ok(cell.clone()) };
    let is_single = !cell.is_array() && !cell.is_object();
    if is_single && !is_blank(cell) && Naming::of(&spelling(cell), names) == Naming::Unlabelled {
        return Ok(Value::Null);
    }
    let Some(filter) = set_filter(settings) else { return with_names(cell, settings) };
    let items = LabelSet::items(cell, filter.separator.as_deref())?;
    with_names(&items.map_or_else(|| cell.clone(), Value::Array), settings)
}

fn with_names(cell: &Value, settings: &DataSettings) -> Result<Value, String> {
    let Some(names) = &settings.id2label else { return Ok(cell.clone()) };
    if is_blank(cell) {
        return Ok(cell.clone());
    }
    if let Value::Array(all) = cell {
        return all.iter().map(|one| with_names(one, settings)).collect();
    }
    if let Naming::Name(name) = Naming::of(&spelling(cell), names) {
        return Ok(name.into());
    }
    let codes: Vec<_> = names.keys().take(CODES_SHOWN_MAX).map(String::as_str).collect();
    let more = if names.len() > codes.len() { ", …" } else { "" };
    Err(format!(
        "has the label {}, and `id2label` names only {}{more}; name it, or leave the row out",
        abbreviate(cell),
        codes.join(", ")
    ))
}

fn spelling(cell: &Value) -> String {
    cell.as_str().map_or_else(|| cell.to_string(), str::to_owned)
}
