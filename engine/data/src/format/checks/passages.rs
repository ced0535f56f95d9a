//! Check that a question gets the text that it is about, and its options.

use fleetune_spec::recipe::DataSettings;
use serde_json::Value;

use super::Finding;
use crate::column_names::{has_word, is_spelling_of};
use crate::format::columns::Columns;
use crate::format::filled::Filled;
use crate::values::is_blank;

/// Names of a text that any prompt is about.
const PASSAGES: [&str; 2] = ["context", "passage"];
/// Further names beside a question. Beside an instruction, they can be the source of its answer.
const OF_QUESTIONS: [&str; 4] = ["paragraph", "article", "document", "story"];
/// Names of the answers among which a question lets choose.
const OPTIONS: [&str; 2] = ["options", "choices"];
/// Words in the names of long texts that belong to the answer.
const OF_ANSWERS: &str = "explanation explanations rationale reasoning justification solution answer answers response \
    output thought thoughts cot support lecture think thinking reason reasons exp steps analysis";
/// Fewest characters of a text beside a question that may be its passage under any name.
const PASSAGE_CHARS_MIN: usize = 200;
/// Letters and digits at one end of a passage that show a prompt to be made of it.
const QUOTED_LETTERS: usize = 48;

/// Returns whether `column` belongs to the prompt in the column `question`. Training refuses to leave
/// it out, unless a `prompt_template` does.
#[must_use]
pub fn is_passage(column: &str, question: &str) -> bool {
    is_any(column, &PASSAGES) || (is_any(column, &OF_QUESTIONS) && !is_instruction(question))
}

/// Returns whether a `cell` may be the passage of the text `asked` in the column `question`, although the name of its
/// `column` does not say so.
pub(in crate::format) fn is_long_text_beside(
    column: &str,
    cell: &Value,
    question: &str,
    asked: &str,
) -> bool {
    let is_long =
        |text: &str| text.chars().nth(PASSAGE_CHARS_MIN).is_some() && text.len() > 2 * asked.len();
    !is_instruction(question)
        && cell.as_str().is_some_and(|text| is_long(text) && !text.contains(asked.trim()))
        && !has_word(column, OF_ANSWERS)
}

/// Returns whether `column` has the options of the prompt in the column `question`. Beside an
/// instruction, objects are settings or the replies of an API.
pub(in crate::format) fn has_options(column: &str, cell: &Value, question: &str) -> bool {
    is_any(column, &OPTIONS)
        && (cell.is_string() || cell.is_array() || cell.is_object())
        && !(is_instruction(question) && cell.get(0).unwrap_or(cell).is_object())
}

fn is_instruction(column: &str) -> bool {
    is_any(column, &["instruction", "prompt"])
}

fn is_any(name: &str, known: &[&str]) -> bool {
    known.iter().any(|it| is_spelling_of(name, it))
}

/// Checks a row with standard names whose prompt has been read. Rewards may read any text of a row that is no example.
pub(in crate::format) fn check(
    columns: &Columns<'_>,
    filled: &Filled,
    settings: &DataSettings,
    is_example: bool,
) -> Option<Finding> {
    if filled.prompt.is_some() || filled.generated.is_some() || settings.generates {
        return None;
    }
    let read = ["instruction", "question", "prompt"].into_iter();
    let mut read = read.filter(|name| columns.was_read(name));
    let (name, asked) = read.find_map(|name| Some((name, columns.peek(name)?.as_str()?)))?;
    let question = settings.names.columns.get(name).map_or(name, String::as_str);
    let added = ["input", "system"].into_iter().filter(|name| columns.was_read(name));
    let added = added.filter_map(|name| columns.peek(name)?.as_str());
    let shown = Vec::from_iter(added.chain([asked]));
    let is_shown = |text: &str| shown.iter().any(|it| quotes(it, text));
    let found = columns.unread().filter_map(|column| {
        let cell = columns.peek(column)?;
        let is_named = has_options(column, cell, question) || is_passage(column, question);
        let is_quoted = if has_options(column, cell, question) {
            all_texts(cell, &is_shown)
        } else if is_named || is_example && is_long_text_beside(column, cell, question, asked) {
            is_shown(longest_text(cell).filter(|it| it.contains(char::is_alphanumeric))?)
        } else {
            return None;
        };
        (!filled.reads(column, settings)).then_some((column, cell, is_quoted, is_named))
    });
    let (column, cell, is_quoted, is_named) =
        found.min_by_key(|&(_, _, is_quoted, is_named)| (!is_named, is_quoted))?;
    let can_be_input =
        cell.is_string() && name != "prompt" && columns.peek("input").is_none_or(is_blank);
    Some(Finding::UnreadPassage { column: column.to_owned(), can_be_input, is_quoted, is_named })
}

/// Returns whether all texts and numbers in a cell pass a test.
fn all_texts(cell: &Value, test: &dyn Fn(&str) -> bool) -> bool {
    match cell {
        Value::Array(items) => items.iter().all(|it| all_texts(it, test)),
        Value::Object(keys) => keys.values().all(|it| all_texts(it, test)),
        Value::String(text) => test(text),
        Value::Number(number) => test(&number.to_string()),
        Value::Null | Value::Bool(_) => true,
    }
}

/// Returns the text of a cell, or the longest one in a list or an object.
fn longest_text(cell: &Value) -> Option<&str> {
    match cell {
        Value::Array(items) => items.iter().filter_map(longest_text).max_by_key(|it| it.len()),
        Value::Object(keys) => keys.values().filter_map(longest_text).max_by_key(|it| it.len()),
        other => other.as_str(),
    }
}

/// Returns whether a prompt has the beginning or the end of a passage, in any case, spacing and punctuation.
fn quotes(prompt: &str, passage: &str) -> bool {
    if prompt.contains(passage.trim()) {
        return true;
    }
    let prompt: String = letters(prompt).collect();
    let passage: Vec<char> = letters(passage).collect();
    let count = passage.len().min(QUOTED_LETTERS);
    let ends = [&passage[..count], &passage[passage.len() - count..]];
    ends.iter().any(|end| prompt.contains(end.iter().collect::<String>().as_str()))
}

fn letters(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|it| it.is_alphanumeric()).flat_map(char::to_lowercase)
}
