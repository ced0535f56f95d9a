//! The part of an earlier stage's layout that applies to a row.
//!
//! The keys for the prompt apply if the row has their columns. Those for the answer may be left
//! over, as when pairs follow labelled rows. A row that lacks them and is complete by the standard
//! names is read by those.

use fleetune_spec::recipe::{DataFormat, DataSettings, RowLayout};
use serde_json::{Map, Value};

use super::labels;
use super::purpose::Purpose;
use super::templates::{Part, Templates};
use crate::column_names::{Trait, written_name};
use crate::values::is_blank;

/// Returns the settings with the keys of `inherited` that fit a row.
pub(super) fn fitted(
    row: &Map<String, Value>,
    settings: &DataSettings,
    inherited: &RowLayout,
    templates: &Templates,
    purpose: Purpose,
) -> DataSettings {
    let has = |name: &str| written_name(row, name).is_some();
    let whole = settings.with_layout(inherited.clone());
    let mut layout = inherited.clone();
    layout.dataset_columns.retain(|_, name| has(name));
    layout.dataset_text_field.take_if(|name| !has(name));
    let is_lost = |name: &&str| {
        inherited.dataset_columns.contains_key(*name) && !layout.dataset_columns.contains_key(*name)
    };
    let lacks_prompt = missing_column(row, &whole, templates).is_some();
    let mut lacks_answer = RowLayout::ANSWERS.iter().any(is_lost);
    if settings.format == DataFormat::Preference
        || templates.missing(Part::Answer, row, &whole).is_some()
    {
        lacks_answer |= layout.completion_template.take().is_some();
    }
    if !has_labels(row, &settings.with_layout(layout.clone()), templates) {
        lacks_answer |= layout.id2label.take().is_some_and(|names| !names.is_empty());
    }
    let has_no_prompt = matches!(settings.format, DataFormat::Text | DataFormat::Tokenized);
    if lacks_prompt
        || has_no_prompt
        || (lacks_answer
            && is_standard(row, &settings.with_layout(layout.clone()), templates, purpose))
    {
        layout.dataset_columns.clear();
        (layout.prompt_template, layout.completion_template, layout.id2label) = (None, None, None);
    }
    // The recipe's own keys apply to every row, so that a missing column is an error.
    settings.with_layout(settings.prompting().layout.over(&layout))
}

/// Returns a column that the settings name for the prompt, and that a row lacks.
pub(super) fn missing_column(
    row: &Map<String, Value>,
    settings: &DataSettings,
    templates: &Templates,
) -> Option<String> {
    let mut mapped = RowLayout::PROMPTS.iter().filter_map(|it| settings.names.columns.get(*it));
    let missing = mapped.find(|name| written_name(row, name).is_none()).cloned();
    missing.or_else(|| templates.missing(Part::Prompt, row, settings))
}

/// Returns whether a row has labels. Free text in a standard column of answers is none.
fn has_labels(row: &Map<String, Value>, settings: &DataSettings, templates: &Templates) -> bool {
    let is_label = |column: &String| {
        let mut standard = Trait::Answer.columns().filter(|name| !Trait::Verdict.applies_to(name));
        let may_be_text = settings.format == DataFormat::Preference
            || standard.any(|name| column.eq_ignore_ascii_case(name));
        let cell = &row[column];
        // There, -1 can be the answer to a question.
        !may_be_text
            || labels::named(cell, settings).is_ok_and(|it| is_blank(&it) == is_blank(cell))
    };
    labels::are_named(settings)
        && match labels::columns(row, settings, templates) {
            Ok(columns) => !columns.is_empty() && columns.iter().all(is_label),
            // The row's own error follows when it is parsed.
            Err(_) => true,
        }
}

/// Returns whether a row has a standard prompt that `settings` would not read, or is bare text.
fn is_standard(
    row: &Map<String, Value>,
    settings: &DataSettings,
    templates: &Templates,
    purpose: Purpose,
) -> bool {
    let mapped = &settings.names.columns;
    let Ok(prompt) = templates.render(Part::Prompt, row, settings) else { return false };
    if prompt.as_ref().is_some_and(|prompt| prompt.text.trim().is_empty()) {
        return false;
    }
    let mut read = prompt.map(|prompt| prompt.columns).unwrap_or_default();
    read.extend(mapped.values().filter_map(|name| written_name(row, name)).cloned());
    let has = |name: &str| mapped.contains_key(name) || written_name(row, name).is_some();
    let prompts = RowLayout::PROMPTS.into_iter().chain(Trait::Asks(DataFormat::Alpaca).columns());
    let mut answers = Trait::Target.columns().chain(Trait::Grade.columns());
    prompts.filter_map(|name| written_name(row, name)).any(|name| !read.contains(name))
        || (purpose.takes_bare_text(settings) && has("text") && !answers.any(has))
}
