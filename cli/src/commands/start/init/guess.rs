//! Search for the answer of a table: by names, then by values, then by order and length.

use fleetune_data::question_and_answer;
use serde_json::Value;

use super::answer::{self, Answer, Kind};
use super::table::{Column, Table, nested};
use super::{options, words};

/// Fewest columns of 0 and 1 that are taken for labels.
const BINARY_MIN: usize = 3;
/// Fewest words of a document, and its ratio to a text before it, that make that text the answer.
const DOCUMENT_WORDS_MIN: usize = 150;
const DOCUMENT_RATIO_MIN: usize = 5;

#[derive(Debug)]
pub(super) enum Found<'a> {
    /// With the reason.
    Answer(Answer<'a>, &'static str),
    /// Neither names nor values tell it, but the order or the length of the columns.
    Guess(Answer<'a>, &'static str),
    /// Any of these may be it.
    Several(Vec<&'a Column>),
    Nothing,
}

/// Returns the columns with the usual names of a question and of its answer.
pub(super) fn question_and_answer_of(table: &Table) -> Option<(&Column, &Column)> {
    let (question, answer) = question_and_answer(&table.first)?;
    table.column(question).zip(table.column(answer))
}

/// Finds the answer among the columns that are not `asked`.
pub(super) fn answer<'a>(table: &'a Table, asked: &[&Column]) -> Found<'a> {
    match among_texts(table, asked) {
        Found::Nothing | Found::Guess(..) if table.has_images() => beside_images(table, asked),
        found => found,
    }
}

/// Finds the text that describes the images, or else the last column that can.
fn beside_images<'a>(table: &'a Table, asked: &[&Column]) -> Found<'a> {
    let options = options::columns(table);
    let rest = table.those(|it| {
        it.cells > 0
            && !it.is_among(asked)
            && !it.is_among(&options)
            && !it.is_metadata()
            && !it.is_named(words::FILE_FACTS)
            && !it.is_called("question prompt instruction query")
    });
    let captions = table.those(|it| it.is_among(&rest) && it.is_named(words::CAPTIONS));
    let of = |column: &'a Column| Answer::of(column, false);
    match (&captions[..], &rest[..]) {
        (_, [only]) => Found::Answer(of(only), "the only column that can describe the images"),
        ([caption], _) => Found::Guess(of(caption), "named as a description"),
        (_, [.., last]) => Found::Guess(of(last), "the last column that may be an answer"),
        (_, []) => Found::Nothing,
    }
}

fn among_texts<'a>(table: &'a Table, asked: &[&Column]) -> Found<'a> {
    let options = options::columns(table);
    let is_free = |it: &Column| {
        it.cells > 0 && !it.is_among(asked) && !it.is_among(&options) && !it.is_called("text")
    };
    let of = |column: &'a Column| Answer::of(column, options::are_marked(&options, column));
    let is_labels =
        |it: &Column| matches!(Answer::of(it, false).kind, Kind::Class | Kind::Labels(_));
    if table.columns.len() + table.image_columns.len() < 2 {
        return Found::Nothing;
    }
    if let Some((_, column)) = question_and_answer_of(table).filter(|(_, it)| is_free(it)) {
        return Found::Answer(of(column), "named as an answer");
    }

    let named = table.those(|it| is_free(it) && it.is_named(words::LABELS));
    let mut labels = named.clone();
    labels.retain(|it| is_labels(it));
    // A label that few rows have, such as a gold label, gives way to one that many have.
    let most = labels.iter().map(|it| it.cells).max().unwrap_or(0);
    labels.retain(|it| 2 * it.cells >= most);
    // `label` gives way to `label_text`, which has the names of its numbers.
    if let [a, b] = labels[..]
        && a.has_codes() != b.has_codes()
        && a.sizes() == b.sizes()
    {
        labels.retain(|it| !it.has_codes());
    }
    // HellaSwag has an `activity_label` beside the `label` that marks an option.
    if labels.iter().any(|it| options::are_marked(&options, it)) {
        labels.retain(|it| options::are_marked(&options, it));
    }
    let are_binary =
        |all: &[&Column]| all.len() >= BINARY_MIN && all.iter().all(|it| it.is_binary(table));
    match labels.len() {
        0 => {}
        1 => return Found::Answer(of(labels[0]), "named as a label"),
        _ if are_binary(&labels) => return Found::Answer(Answer::of_binary(labels), "0 or 1"),
        _ => return Found::Several(labels),
    }

    let is_file_fact = |it: &Column| table.has_images() && it.is_named(words::FILE_FACTS);
    let rest = table.those(|it| is_free(it) && !it.is_metadata() && !is_file_fact(it));
    let those = |holds: &dyn Fn(&Column) -> bool| -> Vec<&'a Column> {
        rest.iter().copied().filter(|it| holds(it)).collect()
    };
    let is_text = |it: &Column| (it.has_phrases() || has_objects(it)) && !it.has_classes();
    let languages = table.those(Column::is_language);
    if let Some(column) = languages.iter().copied().rfind(|it| is_free(it))
        && languages.len() > 1
    {
        return Found::Guess(of(column), "the last language");
    }
    let answers = those(&|it| {
        let is_input = |other: &Column| other.name != it.name && can_be_only_input(other);
        (it.is_called(words::ANSWERS) || it.is_named(words::ANSWERS) && is_text(it))
            && !it.is_named(words::INPUTS)
            && (table.has_images()
                || table.columns.iter().any(|other| is_input(other) && !other.has_classes()))
    });
    let rank =
        |it: &&Column| (words::first_in(words::ANSWERS, &it.name), !it.is_called(words::ANSWERS));
    if let Some(column) = answers.into_iter().min_by_key(rank) {
        // Spider has the parse tree in `sql`, and its text in `query`.
        if column.is_called("sql")
            && has_objects(column)
            && let [code] = those(&|it| answer::has_code(it) && !has_objects(it))[..]
        {
            return Found::Guess(of(code), "it has code, and `sql` has objects");
        }
        return Found::Answer(of(column), "named as an answer");
    }

    // A label that cannot be learned as classes, such as a score, is still what the table is about.
    if named.iter().any(|it| !is_text(it)) {
        return Found::Nothing;
    }
    let binary = those(&|it| it.is_binary(table));
    if are_binary(&binary) {
        return Found::Answer(Answer::of_binary(binary), "0 or 1");
    }
    let classes = those(&Column::has_classes);
    match classes.len() {
        0 => {}
        1 => return Found::Answer(of(classes[0]), "the only column with a few repeated values"),
        _ => return Found::Several(classes),
    }

    let texts = table.those(|it| it.is_called("text") || is_text(it) && !it.is_metadata());
    let is_input = |it: &Column| it.is_named(words::PASSAGES) || it.is_named(words::CONTENTS);
    let structured = those(&|it| is_text(it) && (has_objects(it) || answer::has_code(it)));
    let mut unknown = those(&|it| is_text(it) && !is_input(it));
    // In a rated pair of sentences, neither answers the other.
    let is_rated = rest.iter().any(|it| it.is_named(words::RATINGS) && !is_text(it));
    if unknown.is_empty() && (table.column("text").is_none() && !is_rated || !asked.is_empty()) {
        unknown = those(&is_text);
    }
    match (&structured[..], &unknown[..]) {
        _ if texts.len() < 2 && asked.is_empty() => Found::Nothing,
        ([column], _) => Found::Guess(of(column), "the only column with JSON or code"),
        (_, [.., short, long])
            if long.mean_words()
                >= DOCUMENT_WORDS_MIN.max(DOCUMENT_RATIO_MIN * short.mean_words()) =>
        {
            Found::Guess(of(short), "far shorter than the text after it")
        }
        (_, [.., last]) => Found::Guess(of(last), "the last text that may be an answer"),
        (_, []) => Found::Nothing,
    }
}

/// Returns whether a column can be the prompt if no other has sentences.
pub(super) fn can_be_only_input(column: &Column) -> bool {
    column.cells > 0 && (!column.is_metadata() || column.is_called(words::ORIGINS))
}

/// Returns whether a column has objects, or lists of them, such as the entities of a text.
fn has_objects(column: &Column) -> bool {
    let objects = |cell: &Value| match nested(cell)? {
        Value::Array(items) => items.iter().all(Value::is_object).then_some(items.len()),
        _ => Some(1),
    };
    column.mostly(|cell| objects(cell).is_some())
        && column.filled().any(|cell| objects(cell).is_some_and(|count| count > 0))
}
