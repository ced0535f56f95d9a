//! Recognition of a row format by the names of the columns.

use fleetune_spec::recipe::DataFormat::{
    self, Alpaca, Messages, Preference, PromptCompletion, Sharegpt, Text, Tokenized,
};
use serde_json::{Map, Value};

use super::calls::Layout;
use super::checks::passages::{has_options, is_long_text_beside, is_passage};
use super::columns::{Columns, names};
use super::{cells, exchanges, openai_pairs};
use crate::column_names::{ANSWERS, QUESTIONS, Trait, is_spelling_of};
use crate::values::{is_blank, truth_of};

/// Formats of examples. Of several whose columns a row has, the first counts.
pub(super) const OF_EXAMPLES: [DataFormat; 7] =
    [Preference, Tokenized, Messages, Sharegpt, PromptCompletion, Alpaca, Text];
/// The same for prompts.
const OF_PROMPTS: [DataFormat; 7] =
    [Tokenized, Preference, PromptCompletion, Messages, Sharegpt, Alpaca, Text];

/// Test of whether a row has a column.
type Presence<'a> = &'a dyn Fn(&str) -> bool;

/// Returns the format whose columns a row has, with [`DataFormat::Preference`] for a pair.
pub(super) fn format_of(row: &Map<String, Value>, text_field: &str) -> Option<DataFormat> {
    first_fitting(&OF_EXAMPLES, row, |format, has| shows(format, text_field, has))
}

/// Returns the format whose columns have the prompt: `preferred` if the row has those.
pub(super) fn format_of_prompt(
    row: &Map<String, Value>,
    text_field: &str,
    preferred: DataFormat,
) -> Option<DataFormat> {
    let mut formats = OF_PROMPTS;
    formats.sort_by_key(|format| *format != preferred);
    first_fitting(&formats, row, |format, has| {
        Trait::Asks(format).columns().any(has) || shows(format, text_field, has)
    })
}

/// Returns whether a row has the columns of a format of [`format_of`].
pub(super) fn fits(format: DataFormat, row: &Map<String, Value>, text_field: &str) -> bool {
    OF_EXAMPLES.contains(&format) && shows(format, text_field, &|name| row.contains_key(name))
}

fn shows(format: DataFormat, text_field: &str, has: Presence<'_>) -> bool {
    if format == Text { has(text_field) } else { Trait::Shows(format).columns().all(has) }
}

/// Returns the first format that `fits`. Null columns count only if none fits without them.
fn first_fitting(
    formats: &[DataFormat],
    row: &Map<String, Value>,
    fits: impl Fn(DataFormat, Presence<'_>) -> bool,
) -> Option<DataFormat> {
    let first = |has: Presence<'_>| formats.iter().copied().find(|format| fits(*format, has));
    first(&|name| row.get(name).is_some_and(|value| !value.is_null()))
        .or_else(|| first(&|name| row.contains_key(name)))
}

/// Returns the format of a row for which no `task` says whether it holds preferences.
#[must_use]
pub fn format_with_preferences(row: &Map<String, Value>) -> Option<DataFormat> {
    let has_turns =
        || exchanges::of_row(row, "text").is_some() || Layout::of(row, "text").is_some();
    let shown = format_of(row, "text").or_else(|| has_turns().then_some(Messages));
    with_verdict(shown.or_else(|| openai_pairs::input_of(row, "text").map(|_| Preference)), row)
}

/// Returns the format `shown`, or that of preferences if the row has their further columns.
pub(super) fn with_verdict(
    shown: Option<DataFormat>,
    row: &Map<String, Value>,
) -> Option<DataFormat> {
    let is_verdict = |value: &Value| truth_of(value).is_some();
    let has_verdict = Trait::Verdict.columns().filter_map(|name| row.get(name)).any(is_verdict);
    match shown {
        None if row.contains_key("chosen_ids") => Some(Preference),
        None if row.contains_key("completion_ids") => Some(DataFormat::Kto),
        None if has_verdict && row.contains_key("completion") => Some(DataFormat::Kto),
        kept @ (None | Some(Preference | Tokenized | Text)) => kept,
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

/// Returns the keys that read a question with all that belongs to it, and its answer.
fn keys_for(row: &Map<String, Value>, question: &str, answer: &str) -> String {
    let is_chat = cells::are_messages(&row[question]);
    let (asked, learned) =
        if is_chat { ("prompt", "completion") } else { ("instruction", "output") };
    let names = || row.keys().map(String::as_str);
    let text = row[question].as_str().unwrap_or_default();
    let is_long =
        |name: &str| name != answer && is_long_text_beside(name, &row[name], question, text);
    let passages = names().filter(|it| is_passage(it, question) || *it != "input" && is_long(it));
    let passages = Vec::from_iter(passages);
    let options = Vec::from_iter(names().filter(|it| has_options(it, &row[*it], question)));
    let has_input = question != "input" && row.get("input").is_some_and(|it| !is_blank(it));
    let is_text = |name: &str| row[name].is_string() || row[name].is_null();
    let (mut input, mut templates) = (String::new(), String::new());
    let added: Vec<&str> = passages.iter().chain(&options).copied().collect();
    match added[..] {
        _ if is_chat || added.is_empty() => {}
        [only] if is_text(only) && !row.contains_key("input") => input = format!(", input: {only}"),
        _ => {
            let parts = passages.iter().copied().chain([asked]).chain(has_input.then_some("input"));
            let parts = parts.chain(options.iter().copied()).map(|it| format!("{{{{ {it} }}}}"));
            templates =
                format!(" and `prompt_template: \"{}\"`", Vec::from_iter(parts).join("\\n"));
        }
    }
    if row[answer].is_number() || row[answer].is_boolean() {
        templates = format!("{templates} and `completion_template: \"{{{{ {learned} }}}}\"`");
    }
    // Only its length suggests that such a text belongs to the question.
    let unsure = passages.iter().find(|it| !is_chat && !is_passage(it, question)).map(|it| {
        format!("; if `{it}` gives the answer away, write a `prompt_template` without it instead")
    });
    let columns = format!("{asked}: {question}{input}, {learned}: {answer}");
    format!("`dataset_columns: {{{columns}}}`{templates}{}", unsure.unwrap_or_default())
}

/// Says which columns were expected, and which recipe key makes the row's own columns fit.
pub(super) fn unknown(row: &Map<String, Value>, text_field: &str) -> String {
    let advice = match (question_and_answer(row), row.keys().next()) {
        (Some((question, answer)), _) => format!("set {}", keys_for(row, question, answer)),
        (_, Some(only)) if row.len() == 1 && row[only].is_string() => {
            format!("set `dataset_text_field: {only}` to learn it as plain text")
        }
        (_, Some(only)) if row.len() == 1 && row[only].is_object() => format!(
            "say which part is which, as in `prompt_template: \"{{{{ {only}.NAME }}}}\"` and \
             `completion_template: \"{{{{ {only}.NAME }}}}\"`"
        ),
        _ => "say which is which, as in `dataset_columns: {instruction: NAME, output: NAME}` with `input: NAME` \
              for a second text, or set `prompt_template` and `completion_template`"
            .into(),
    };
    format!(
        "columns are {}, expected `messages`, `conversations`, `prompt` and `completion`, \
         `instruction` and `output`, `{text_field}`, or `input_ids`; in the recipe, {advice}",
        names(&Columns::new(row))
    )
}
