//! Check that the rows of a classifier are not taken for plain text.

use std::collections::BTreeSet;

use fleetune_spec::labels::{Classes, is_fraction};
use serde_json::{Map, Value};

use super::splits::is_named_for_splits;
use crate::column_names::{is_id_column, is_named_for_classes, is_spelling_of};
use crate::values::{is_blank, truth};

/// The only column beside the text and its ids, as long as it can hold classes.
#[derive(Default)]
pub(super) struct ClassColumn {
    is_ruled_out: bool,
    name: Option<String>,
    values: BTreeSet<String>,
    /// Number of its cells that have a value.
    cells: usize,
}

impl ClassColumn {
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
            let is_class = match mark(&value) {
                Some(_) => true,
                None => is_named_for_classes(name) && Classes::can_have(&value),
            };
            let is_only = self.name.get_or_insert_with(|| name.clone()).as_str() == name.as_str();
            self.values.insert(value);
            self.cells += 1;
            self.is_ruled_out = !is_only || !is_class || self.values.len() > Classes::COUNT_MAX;
        }
    }

    /// Records a row that is no plain text.
    pub(super) fn rule_out(&mut self) {
        self.is_ruled_out = true;
    }

    /// Describes the fault if the column has both marks, or several classes that recur.
    pub(super) fn fault(&self) -> Option<String> {
        let name = self.name.as_ref().filter(|_| !self.is_ruled_out)?;
        let has = |wanted: bool| self.values.iter().any(|it| mark(it) == Some(wanted));
        let recur = is_named_for_classes(name) && Classes::are_few(self.values.len(), self.cells);
        let label = match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            true => format!("`completion_template: \"{{{{ {name} }}}}\"`"),
            false => format!(
                "`dataset_columns: {{label: \"{name}\"}}` and `completion_template: \"{{{{ label }}}}\"`"
            ),
        };
        let kind = if self.values.iter().any(|it| is_fraction(it)) { "scores" } else { "classes" };
        (recur || (has(true) && has(false))).then(|| {
            format!(
                "the column `{name}` holds {kind}, which plain text leaves out; to learn it as the \
                 label of each text, set {label}; to learn only the texts, set `dataset_format: text`"
            )
        })
    }
}

/// Reads a mark that has two values, such as `1` or `no`.
fn mark(text: &str) -> Option<bool> {
    let is = |word: &str| text.eq_ignore_ascii_case(word);
    truth(text).or_else(|| (is("yes") || is("no")).then(|| is("yes")))
}
