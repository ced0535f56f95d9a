//! Evidence that a table has no header, so that its first row was read as the names of its columns.

use fleetune_shared::labels::SENTENCE_ENDS;

use super::answer::{Answer, Kind};
use super::table::{Column, SENTENCE_WORDS_MIN, Table, text_of};
use super::words;

const REMEDY: &str = "if the table has no header, its first row is lost; to keep it, add a first \
    line that names the columns, such as `input` for the prompt and `output` for the answer";

/// Returns a message if the name of a column looks like one of its cells.
pub(super) fn doubt(table: &Table, answer: Option<&Answer<'_>>) -> Option<String> {
    let lists = [words::LABELS, words::ANSWERS, words::CONTENTS, words::METADATA];
    // A form has questions as names, beside a usual one such as `Timestamp`.
    let is_usual = |it: &Column| {
        lists.iter().any(|list| it.is_called(list))
            || (it.is_named(words::LABELS) && !is_named_as_text(it))
    };
    let has_usual_name = table.columns.iter().any(is_usual);
    if !has_usual_name && let Some(column) = table.columns.iter().find(|it| is_named_as_text(it)) {
        return Some(format!("the column's name `{}` looks like a cell; {REMEDY}", column.name));
    }
    let column = answer.filter(|it| matches!(it.kind, Kind::Class | Kind::Labels(_)))?.columns[0];
    let is_class = column.counts.contains_key(&column.name);
    is_class.then(|| format!("`{}` is both the column's name and a class; {REMEDY}", column.name))
}

/// Returns whether a column of texts has a name that is as long as a sentence, or ends like them.
fn is_named_as_text(column: &Column) -> bool {
    let ends_alike = column.name.ends_with(SENTENCE_ENDS)
        && column.mostly(|cell| text_of(cell).ends_with(SENTENCE_ENDS));
    column.has_phrases() && (ends_alike || words::count(&column.name) >= SENTENCE_WORDS_MIN)
}
