//! Recognition of a row format by the names of the columns.

use fleetune_spec::recipe::DataFormat;
use serde_json::{Map, Value};

use super::columns::{Columns, names};
use crate::column_names::is_spelling_of;
use crate::values::truth_of;

/// Usual names of a question and of its answer in data that has no known format.
const QUESTIONS: [&str; 6] = ["instruction", "question", "prompt", "query", "problem", "input"];
const ANSWERS: [&str; 6] = ["output", "answer", "response", "completion", "solution", "target"];

/// Returns the format whose columns a row has, with [`DataFormat::Preference`] for a pair. Columns
/// that are null count only if no format fits without them.
pub(super) fn format_of(row: &Map<String, Value>, text_field: &str) -> Option<DataFormat> {
    first_fitting(&formats(&[text_field]), row)
}

/// Returns whether a row has the columns of a format of [`format_of`].
pub(super) fn fits(format: DataFormat, row: &Map<String, Value>, text_field: &str) -> bool {
    let has_all = |names: &[&str]| names.iter().all(|name| row.contains_key(*name));
    formats(&[text_field]).iter().any(|(names, it)| *it == format && has_all(names))
}

fn formats<'a>(text_field: &'a [&'a str]) -> [(&'a [&'a str], DataFormat); 7] {
    [
        (&["chosen", "rejected"], DataFormat::Preference),
        (&["input_ids"], DataFormat::Tokenized),
        (&["messages"], DataFormat::Messages),
        (&["conversations"], DataFormat::Sharegpt),
        (&["prompt", "completion"], DataFormat::PromptCompletion),
        (&["instruction", "output"], DataFormat::Alpaca),
        (text_field, DataFormat::Text),
    ]
}

/// Returns the first format whose columns all have a value, or else the first whose columns exist.
pub(super) fn first_fitting(
    formats: &[(&[&str], DataFormat)],
    row: &Map<String, Value>,
) -> Option<DataFormat> {
    let first = |has: &dyn Fn(&str) -> bool| {
        let found = formats.iter().find(|(names, _)| names.iter().all(|name| has(name)));
        found.map(|(_, format)| *format)
    };
    first(&|name| row.get(name).is_some_and(|value| !value.is_null()))
        .or_else(|| first(&|name| row.contains_key(name)))
}

/// Returns the format of a row for which no `task` says whether it holds preferences.
#[must_use]
pub fn format_with_preferences(row: &Map<String, Value>) -> Option<DataFormat> {
    with_verdict(format_of(row, "text"), row)
}

/// Returns the format `shown`, or that of preferences if the row has their further columns.
pub(super) fn with_verdict(
    shown: Option<DataFormat>,
    row: &Map<String, Value>,
) -> Option<DataFormat> {
    let is_verdict = |value: &Value| truth_of(value).is_some();
    let has_verdict = ["label", "kto_tag"].iter().filter_map(|name| row.get(*name)).any(is_verdict);
    match shown {
        None if row.contains_key("chosen_ids") => Some(DataFormat::Preference),
        None if row.contains_key("completion_ids") => Some(DataFormat::Kto),
        None if has_verdict && row.contains_key("completion") => Some(DataFormat::Kto),
        kept @ (None | Some(DataFormat::Preference | DataFormat::Tokenized | DataFormat::Text)) => {
            kept
        }
        Some(_) if has_verdict => Some(DataFormat::Kto),
        other => other,
    }
}

/// Returns the columns of a row that have usual names of a question and of its answer.
#[must_use]
pub fn question_and_answer(row: &Map<String, Value>) -> Option<(&String, &String)> {
    let any_of = |names: [&str; 6]| {
        names.iter().find_map(|name| row.keys().find(|key| is_spelling_of(key, name)))
    };
    any_of(QUESTIONS).zip(any_of(ANSWERS))
}

/// Says which columns were expected, and which recipe key makes the row's own columns fit.
pub(super) fn unknown(row: &Map<String, Value>, text_field: &str) -> String {
    let advice = match (question_and_answer(row), row.keys().next()) {
        (Some((question, answer)), _) => {
            format!("set `dataset_columns: {{instruction: {question}, output: {answer}}}`")
        }
        (_, Some(only)) if row.len() == 1 && row[only].is_string() => {
            format!("set `dataset_text_field: {only}` to learn it as plain text")
        }
        _ => {
            "say which is which, as in `dataset_columns: {instruction: NAME, output: NAME}`, or set \
             `prompt_template` and `id2label`".into()
        }
    };
    format!(
        "columns are {}, expected `messages`, `conversations`, `prompt` and `completion`, \
         `instruction` and `output`, `{text_field}`, or `input_ids`; in the recipe, {advice}",
        names(&Columns::new(row))
    )
}
