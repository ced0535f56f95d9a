//! What the names and the values of columns tell for certain. `readings` asks about all else.

use fleetune_data::question_and_answer;

use super::answer::{Answer, Kind};
use super::table::{Column, Table, is_list, names};
use super::{image_cells, options, turns, words};

/// Fewest columns of 0 and 1 that are taken for labels.
const BINARY_MIN: usize = 3;
/// Fewest words of an average cell that is content under any name.
const CONTENT_WORDS_MIN: usize = 10;

/// Result of the search for the answer of a table.
#[derive(Debug)]
pub(super) enum Found<'a> {
    /// With the reason.
    Answer(Answer<'a>, &'static str),
    /// The table has only this text.
    Text(&'a Column),
    /// The table can be read in several ways. With the reason.
    Open(String),
}

/// Returns the columns with the usual names of a question and of its answer.
pub(super) fn question_and_answer_of(table: &Table) -> Option<(&Column, &Column)> {
    let (question, answer) = question_and_answer(&table.first)?;
    table.column(question).zip(table.column(answer))
}

/// Returns the columns that a task can be about.
pub(super) fn contents(table: &Table) -> Vec<&Column> {
    table.those(|it| {
        let lists = [words::LABELS, words::ANSWERS, words::CONTENTS, words::PASSAGES];
        let is_constant = it.counts.len() == 1
            && it.cells > 1
            && !it.has_sentences()
            && !lists.iter().any(|list| it.is_called(list));
        let is_fact = it.is_metadata()
            || it.is_split()
            || is_constant
            // Training leaves out the rows that such a flag excludes.
            || it.is_called("train trainable weight") && it.has_codes() && it.counts.len() <= 2
            || table.has_images() && it.is_named(words::FILE_FACTS)
            || image_cells::has_files(it);
        it.cells > 0 && (!is_fact || is_long_text(it))
    })
}

/// Returns the columns that can be the answer, those with such a name first. A fact such as `language` can be a
/// class too.
pub(super) fn possible_answers<'a>(table: &'a Table, asked: &[&Column]) -> Vec<&'a Column> {
    let (contents, options) = (contents(table), options::columns(table));
    let mut possible = table.those(|it| {
        (it.is_among(&contents) || it.has_classes() && !it.is_split())
            && !turns::is_question(it)
            && !it.is_among(asked)
            && !it.is_among(&options)
            && !is_reserved(it)
    });
    possible.sort_by_key(|it| !is_named_as_answer(it));
    possible
}

/// Finds the answer among the columns that are not `asked`.
pub(super) fn answer<'a>(table: &'a Table, asked: &[&Column]) -> Found<'a> {
    let (possible, contents) = (possible_answers(table, asked), contents(table));
    let free = Vec::from_iter(possible.iter().copied().filter(|it| it.is_among(&contents)));
    if let Some(column) = free.iter().find(|it| !turns::readings(it).is_empty()) {
        return Found::Open(format!("the column `{}` can have messages", column.name));
    }
    let has_input =
        !asked.is_empty() || table.has_images() || table.columns.iter().any(turns::is_question);
    match (&table.columns[..], &possible[..]) {
        ([only], _) if !has_input => return Found::Text(only),
        (_, &[only]) if !has_input && !is_named_as_answer(only) => return Found::Text(only),
        _ => {}
    }
    let Some((answer, reason)) = certain_answer(table, &free, has_input) else {
        let all = if possible.is_empty() { table.those(|it| !it.is_split()) } else { possible };
        return Found::Open(format!(
            "cannot tell which of the columns {} has the answer",
            names(&all)
        ));
    };
    // Beside a label, other classes and numbers can only be a part of the prompt.
    let rates = |it: &&Column| {
        !it.is_among(&answer.columns)
            && !is_twin(it, answer.columns[0])
            && is_rating(it)
            && (!is_labels(&answer.kind) || it.is_called("label"))
    };
    match free.iter().copied().find(rates) {
        Some(rating) => Found::Open(rating_doubt(rating)),
        None => Found::Answer(answer, reason),
    }
}

/// Returns the answer among the `free` columns with its reason, unless another one can be it too.
fn certain_answer<'a>(
    table: &'a Table,
    free: &[&'a Column],
    has_input: bool,
) -> Option<(Answer<'a>, &'static str)> {
    let those = |holds: &dyn Fn(&Column) -> bool| -> Vec<&'a Column> {
        free.iter().copied().filter(|it| holds(it)).collect()
    };
    if let Some((_, column)) = question_and_answer_of(table).filter(|(_, it)| it.is_among(free)) {
        let rivals = those(&|it| it.name != column.name && is_named_as_text_answer(it));
        return rivals.is_empty().then(|| (read(table, column), "named as an answer"));
    }
    let binary = binary_labels(table);
    let are_alike = !binary.is_empty() && !binary.iter().any(|it| it.is_called(words::LABELS));
    if are_alike && those(&|it| !it.is_among(&binary)).len() < 2 {
        return Some((Answer::of_binary(binary), "0 or 1"));
    }
    let named = those(&|it| is_named_as_answer(it) && !free.iter().any(|other| is_twin(it, other)));
    if let [column] = named[..] {
        let is_rival =
            |it: &Column| it.name != column.name && it.has_classes() && !is_twin(it, column);
        let is_sure = !has_labels(column)
            || column.is_called("label labels")
            || column.is_called(words::ANSWERS) && !column.is_called(words::LABELS)
            || those(&is_rival).is_empty();
        return is_sure.then(|| (read(table, column), "named as an answer"));
    }
    match (free, &those(&has_labels)[..]) {
        (&[only], _) if has_input && !only.is_called("question prompt instruction query") => {
            Some((read(table, only), "the only other column"))
        }
        ([_, _], &[labels]) if !has_input => {
            Some((read(table, labels), "the only column with a few repeated values"))
        }
        ([_, _], []) if !has_input && free.iter().any(|it| it.has_sentences()) => {
            let scale = free.iter().copied().find(|it| it.has_scale())?;
            Some((read(table, scale), "named as an answer"))
        }
        _ => None,
    }
}

/// Reads a column as the answer. Letters or numbers that stand for options are classes.
pub(super) fn read<'a>(table: &Table, column: &'a Column) -> Answer<'a> {
    Answer::of(column, options::are_marked(&options::columns(table), column))
}

/// Returns the columns of 0 and 1, if they are enough to be one set of labels.
pub(super) fn binary_labels(table: &Table) -> Vec<&Column> {
    let binary = table.those(|it| it.is_binary(table) && !it.is_metadata() && !it.is_split());
    if binary.len() >= BINARY_MIN { binary } else { Vec::new() }
}

fn is_labels(kind: &Kind) -> bool {
    matches!(kind, Kind::Class | Kind::Labels(_))
}

fn has_labels(column: &Column) -> bool {
    is_labels(&Answer::of(column, false).kind)
}

fn is_named_as_answer(column: &Column) -> bool {
    is_named_as_text_answer(column)
        || column.is_called("label labels")
        || column.is_named(words::LABELS) && has_labels(column)
}

fn is_named_as_text_answer(column: &Column) -> bool {
    column.is_called(words::ANSWERS)
        || column.is_named(words::ANSWERS)
            && !column.is_named(words::INPUTS)
            && column.has_phrases()
}

/// Returns whether a column has the numbers of the classes that another names, as `label` and `label_text` do.
pub(super) fn is_twin(numbers: &Column, named: &Column) -> bool {
    numbers.has_codes()
        && !named.has_codes()
        && named.key().starts_with(&numbers.key())
        && numbers.sizes() == named.sizes()
}

/// Returns whether training reads a column by its name, beside any prompt.
pub(super) fn is_reserved(column: &Column) -> bool {
    column.is_called("system") && column.has_sentences()
        || column.is_called("system_prompt chat_template_kwargs")
        || column.is_called("history tools") && column.mostly(is_list)
}

pub(super) fn is_long_text(column: &Column) -> bool {
    column.has_phrases() && column.mean_words() >= CONTENT_WORDS_MIN
}

/// Returns whether a column can mark an answer as bad.
pub(super) fn is_rating(column: &Column) -> bool {
    column.is_named(words::RATINGS) && (column.has_classes() || !column.has_phrases())
        || column.has_classes() && column.counts.len() == 2 && !column.is_named(words::LABELS)
}

pub(super) fn rating_doubt(rating: &Column) -> String {
    format!(
        "the column `{}` can rate the answers, and training would learn the bad ones too; remove \
         those rows first",
        rating.name
    )
}
