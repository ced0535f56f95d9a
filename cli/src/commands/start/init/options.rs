//! Options of a multiple-choice question: a column for each, or one with their list.

use std::collections::BTreeSet;

use serde_json::Value;

use super::table::{Column, Table, is_filled, is_nearly_all, nested, text_of};
use super::words;

const LETTERS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Returns the columns that have options.
pub(super) fn columns(table: &Table) -> Vec<&Column> {
    let single = table.those(|it| words::option_mark(&it.name).is_some());
    // Options need a question and an answer beside them.
    let is_question = |it: &Column| {
        (it.has_phrases() || it.is_called("question"))
            && !it.is_among(&single)
            && !it.is_metadata()
            && ![words::EXPLANATIONS, words::LABELS].iter().any(|list| it.is_named(list))
    };
    let has_question = table.columns.iter().any(is_question);
    // The columns `V`, `A` and `D` are no series.
    let marks = BTreeSet::from_iter(single.iter().filter_map(|it| words::option_mark(&it.name)));
    let is_series =
        marks.iter().zip(marks.iter().skip(1)).all(|(one, next)| *one as u32 + 1 == *next as u32);
    if has_question && is_series && single.len() > 1 && single.len() + 2 <= table.columns.len() {
        return single;
    }
    table.those(is_list)
}

/// Returns whether a column has all options of a question as one text, such as `A. bank B. mall`.
pub(super) fn is_text(column: &Column) -> bool {
    column.is_called("options choices") && !column.is_nested && column.has_phrases()
}

pub(super) fn is_list(column: &Column) -> bool {
    column.is_called(words::OPTION_LISTS) && column.mostly(|cell| items(cell).is_some())
}

/// Returns the options in a cell: a list, or ARC's `{"text": [...], "label": [...]}`.
fn items(cell: &Value) -> Option<Vec<Value>> {
    match nested(cell)? {
        Value::Array(items) => Some(items),
        other if other["label"].is_array() => other["text"].as_array().cloned(),
        _ => None,
    }
}

fn has_own_labels(list: &Column) -> bool {
    list.mostly(|cell| nested(cell).is_some_and(|it| it.is_object()))
}

/// Returns whether the answers are the texts of options.
fn are_quoted(options: &[&Column], answer: &Column) -> bool {
    let quotes = |row: usize, said: &Value| {
        let cells = options.iter().map(|it| &it.sample[row]);
        let mut all = cells.flat_map(|cell| items(cell).unwrap_or_else(|| vec![cell.clone()]));
        all.any(|option| text_of(&option) == text_of(said))
    };
    let answers = answer.sample.iter().enumerate().filter(|(_, said)| is_filled(said));
    let quoting = answers.filter(|(row, said)| quotes(*row, said)).count();
    is_nearly_all(quoting, answer.filled().count())
}

/// Returns whether the answers are letters or numbers that stand for options.
pub(super) fn are_marked(options: &[&Column], answer: &Column) -> bool {
    let is_mark = |said: &Value| text_of(said).trim_end_matches(".0").chars().count() <= 2;
    !options.is_empty() && answer.mostly(is_mark) && !are_quoted(options, answer)
}

/// Returns the template for a list, with a line for each option.
pub(super) fn template(list: &Column, answer: &Column) -> String {
    let mut all = list.nested_variable();
    let mut mark = "-".to_owned();
    if has_own_labels(list) {
        mark = format!("{{{{ {all}.label[loop.index0] }}}}.");
        all += ".text";
    } else if are_marked(&[list], answer) {
        mark = format!("{{{{ \"{LETTERS}\"[loop.index0] }}}}.");
    }
    format!("{{% for option in {all} %}}{mark} {{{{ option }}}}\n{{% endfor %}}")
}

/// Returns whether a column has questions with their options, in CommonsenseQA's layout:
/// `{"stem": "...", "choices": [{"label": "A", "text": "..."}]}`.
pub(super) fn has_stem(column: &Column) -> bool {
    let is_option = |it: &Value| it["label"].is_string() && it["text"].is_string();
    let is_question = |it: Value| {
        it["stem"].is_string()
            && it["choices"].as_array().is_some_and(|all| all.iter().all(is_option))
    };
    column.mostly(|cell| nested(cell).is_some_and(is_question))
}

/// Returns the template for such a question, with a line for each option.
pub(super) fn template_with_stem(column: &Column) -> String {
    let question = column.nested_variable();
    let line = "{{ option.label }}. {{ option.text }}";
    format!(
        "{{{{ {question}.stem }}}}\n{{% for option in {question}.choices %}}{line}\n{{% endfor %}}"
    )
}

/// Returns `id2label` for answers that number options which the prompt shows with letters. They count
/// from 1 if none is 0 and one is the number of options.
pub(super) fn letters(options: &[&Column], answer: &Column) -> Option<Value> {
    let has_letter = |it: &&Column| words::option_mark(&it.name).is_some_and(char::is_alphabetic);
    let count = match options {
        [list] if is_list(list) && !has_own_labels(list) => {
            list.filled().filter_map(items).map(|all| all.len()).max()?
        }
        _ if options.iter().all(has_letter) => options.len(),
        _ => return None,
    };
    let numbers = answer.counts.keys().map(|it| it.parse::<f64>().ok());
    let numbers: Vec<f64> = numbers.collect::<Option<_>>()?;
    let first = usize::from(!numbers.contains(&0.0) && numbers.contains(&(count as f64)));
    // Rows outside the sample can have more options.
    let highest = numbers.iter().copied().fold(0.0, f64::max) as usize;
    let letters = LETTERS.chars().take(count.max(highest.saturating_add(1) - first));
    let names = letters.enumerate().map(|(at, it)| ((first + at).to_string(), it.to_string()));
    are_marked(options, answer).then(|| names.collect())
}
