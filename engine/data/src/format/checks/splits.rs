//! Names of splits, and the columns that assign rows to them.

use serde_json::{Map, Value};

use crate::column_names::is_known_column;

/// Words that name each split in a path, the usual one first.
pub(crate) const KEYWORDS: [&[&str]; 3] = [
    &["train", "training"],
    &["validation", "valid", "dev", "val"],
    &["test", "testing", "eval", "evaluation"],
];

/// Returns the index in [`KEYWORDS`] of the split that `name` stands for.
pub(crate) fn split_named(name: &str) -> Option<usize> {
    KEYWORDS.iter().position(|words| words.iter().any(|word| name.eq_ignore_ascii_case(word)))
}

/// Returns the index in [`KEYWORDS`] of the split that a cell names.
pub(crate) fn split_in(row: &Map<String, Value>, column: &str) -> Option<usize> {
    split_named(row.get(column)?.as_str()?.trim())
}

/// Columns whose first cell names a split, with their number of rows for each split. A standard column,
/// such as `label`, is none of them.
#[derive(Clone, Default)]
pub(crate) struct SplitColumns {
    rows: u64,
    columns: Vec<(String, [u64; 3])>,
}

impl SplitColumns {
    pub(crate) fn add(&mut self, row: &Map<String, Value>) {
        if self.rows == 0 {
            let named = row.keys().filter(|it| split_in(row, it).is_some() && !is_known_column(it));
            self.columns = named.map(|name| (name.clone(), [0; 3])).collect();
        }
        self.rows += 1;
        for (name, counts) in &mut self.columns {
            if let Some(split) = split_in(row, name) {
                counts[split] += 1;
            }
        }
    }

    /// Returns whether no column marks a held-out row among all rows, or among the first `enough`.
    pub(crate) fn is_settled(&self, enough: Option<u64>) -> bool {
        self.columns.is_empty()
            || (enough.is_some_and(|rows| rows <= self.rows)
                && self.columns.iter().all(|(_, [_, validation, test])| validation + test == 0))
    }

    /// Returns the column that assigns most rows to splits, and only some to training.
    pub(crate) fn marking(&self) -> Option<&str> {
        let found = self.columns.iter().find(|(_, [train, validation, test])| {
            let held_out = validation + test;
            *train > 0 && held_out > 0 && 2 * (train + held_out) > self.rows
        });
        found.map(|(name, _)| name.as_str())
    }

    /// Returns the number of rows in each split of a column. Those without a mark are for training.
    pub(crate) fn sizes(&self, column: &str) -> [u64; 3] {
        let counts = self.columns.iter().find(|(name, _)| name == column).map(|it| it.1);
        let [_, validation, test] = counts.unwrap_or_default();
        [self.rows - validation - test, validation, test]
    }

    /// Describes the fault of training rows that have a [`Self::marking`] column. The selection of files
    /// takes one split of a data set that has no others, but does not see the files of every job.
    pub(super) fn fault(&self) -> Option<String> {
        let name = self.marking()?;
        let (all, [train, ..]) = (self.rows, self.sizes(name));
        Some(format!(
            "the column `{name}` marks {} of the {all} training rows for validation or test; give \
             their file to the command line as a data set of its own, which takes its split `train`, \
             or set `dataset_split: all` to train on them",
            all - train
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_of_splits_is_no_column_of_classes() {
        let sizes = |name: &str, cells: &str| {
            let mut columns = SplitColumns::default();
            for cell in cells.split(' ') {
                columns.add(&Map::from_iter([(name.to_owned(), Value::from(cell))]));
            }
            columns.marking().map(|name| columns.sizes(name))
        };
        assert_eq!(sizes("part", "test Train val restval"), Some([2, 1, 1]));
        assert_eq!(sizes("label", "test train"), None);
        for cells in ["train train", "train bus car", "valid invalid", "train test bus car"] {
            assert_eq!(sizes("part", cells), None, "{cells}");
        }
    }
}
