//! Check that the rows of a classifier are not taken for plain text.

use std::collections::BTreeSet;

use fleetune_spec::labels::{Classes, is_fraction};
use serde_json::{Map, Value};

use super::splits::is_named_for_splits;
use crate::column_names::{has_word, is_id_column, is_named_for_classes, is_spelling_of};
use crate::values::{is_blank, truth};

/// Words in the names of numbers that describe a text, and that nobody learns.
const FACTS: &str = "count counts num n len length size tokens words chars year date time timestamp page line \
    paragraph chapter section chunk part offset start end position number no nr version weight month day hour created \
    updated published duration perplexity ppl wordcount";
/// Words in the names of whole numbers that rate a text, even if few of them recur.
const RATINGS: &str = "score rating stars grade";

/// The columns beside the text and its ids, as long as all of them can hold classes or scores.
#[derive(Default)]
pub(super) struct ClassColumns {
    is_ruled_out: bool,
    /// Each name in the order of the row, with its first different values, and the number of cells that have one.
    columns: Vec<(String, BTreeSet<String>, usize)>,
}

impl ClassColumns {
    pub(super) fn add(&mut self, row: &Map<String, Value>) {
        for (name, cell) in row {
            if self.is_ruled_out {
                return;
            }
            let is_aside = is_id_column(name) || is_named_for_splits(name);
            if is_aside || is_spelling_of(name, "text") || is_blank(cell) {
                continue;
            }
            let value = cell.as_str().map_or_else(|| cell.to_string(), |it| it.trim().to_owned());
            let is_score = is_number(&value) && !is_fact(name);
            let is_class = is_named_for_classes(name) && Classes::can_have(&value);
            let known = self.columns.iter().position(|it| it.0 == *name);
            // Other columns, such as a URL, show a corpus with its metadata.
            self.is_ruled_out = !(mark(&value).is_some() || is_score || is_class)
                || known.is_none() && self.columns.len() == Classes::COUNT_MAX;
            let at = known.unwrap_or_else(|| {
                self.columns.push((name.clone(), BTreeSet::new(), 0));
                self.columns.len() - 1
            });
            let (_, values, cells) = &mut self.columns[at];
            *cells += 1;
            if values.len() <= Classes::COUNT_MAX {
                values.insert(value);
            }
        }
    }

    /// Records a row that is no plain text.
    pub(super) fn rule_out(&mut self) {
        self.is_ruled_out = true;
    }

    /// Describes the fault if a column has both marks, several ratings, or several classes that recur.
    pub(super) fn fault(&self) -> Option<String> {
        let tells_rows_apart = |(name, values, cells): &&(String, BTreeSet<String>, usize)| {
            let has = |wanted: bool| values.iter().any(|it| mark(it) == Some(wanted));
            let recur = Classes::are_few(values.len(), *cells);
            let are_numbers =
                values.len() > 1 && !is_fact(name) && values.iter().all(|it| is_number(it));
            let rate = has_word(name, RATINGS) || values.iter().any(|it| is_fraction(it));
            (has(true) && has(false))
                || (is_named_for_classes(name) && recur)
                || (are_numbers && (recur || rate))
        };
        let (name, values, _) =
            self.columns.iter().filter(|_| !self.is_ruled_out).find(tells_rows_apart)?;
        let label = match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            true => format!("`completion_template: \"{{{{ {name} }}}}\"`"),
            false => format!(
                "`dataset_columns: {{label: \"{name}\"}}` and `completion_template: \"{{{{ label }}}}\"`"
            ),
        };
        let kind = if values.iter().any(|it| is_fraction(it)) { "scores" } else { "classes" };
        Some(format!(
            "the column `{name}` holds {kind}, which plain text leaves out; to learn it as the \
             label of each text, set {label}; to learn only the texts, set `dataset_format: text`"
        ))
    }
}

fn is_number(text: &str) -> bool {
    text.parse::<f64>().is_ok()
}

fn is_fact(name: &str) -> bool {
    has_word(name, FACTS)
}

/// Reads a mark that has two values, such as `1` or `no`.
fn mark(text: &str) -> Option<bool> {
    let is = |word: &str| text.eq_ignore_ascii_case(word);
    truth(text).or_else(|| (is("yes") || is("no")).then(|| is("yes")))
}
