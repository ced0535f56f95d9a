//! Names of the columns of test scores, such as `acc@quiz.jsonl`.

/// Returns the name of the column with a `score` on the rows with the name `data`.
pub(super) fn column_of(score: &str, data: &str) -> String {
    format!("{score}@{data}")
}

/// Returns the test set in a name such as `acc@quiz.jsonl`; it is empty for a validation score.
pub(super) fn data_in(column: &str) -> &str {
    column.split_once('@').map_or("", |it| it.1)
}

/// Returns whether all columns are of the same test set.
pub(super) fn is_one_set(columns: &[String]) -> bool {
    columns.iter().all(|column| data_in(column) == data_in(&columns[0]))
}

/// Returns the score in a name such as `acc@quiz.jsonl`.
pub(super) fn score_in(column: &str) -> &str {
    column.split_once('@').map_or(column, |it| it.0)
}
