//! Names of splits, and the columns that assign rows to them.

use serde_json::{Map, Value};

use crate::column_names::{column_key, is_known_column};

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

/// Returns whether a name is a usual one of a column of splits, such as `split` or `SemEval_set`.
pub(super) fn is_named_for_splits(name: &str) -> bool {
    matches!(column_key(name).rsplit('_').next(), Some("split" | "set"))
}

/// Columns that are named for splits or whose first cell names one, with their number of rows for each
/// split. A standard column, such as `label`, is none of them.
#[derive(Clone, Debug, Default)]
pub struct SplitColumns {
    rows: u64,
    columns: Vec<(String, [u64; 3])>,
}

impl SplitColumns {
    /// Takes the next row.
    pub fn add(&mut self, row: &Map<String, Value>) {
        if self.rows == 0 {
            let named = row.keys().filter(|it| {
                is_named_for_splits(it) || (split_in(row, it).is_some() && !is_known_column(it))
            });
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
        let keeps_all = |(name, [train, validation, test]): &(String, [u64; 3])| {
            if is_named_for_splits(name) { *train == self.rows } else { validation + test == 0 }
        };
        self.columns.is_empty()
            || (enough.is_some_and(|rows| rows <= self.rows) && self.columns.iter().all(keeps_all))
    }

    /// Returns the columns that assign rows to splits, even if these rows are only one of them. Under
    /// another name than a usual one, every row must name a split, since `valid` can also be a class.
    #[must_use]
    pub fn names(&self) -> Vec<&str> {
        let assigning = self.columns.iter().filter(|(name, counts)| {
            self.assigns(name, counts)
                && (is_named_for_splits(name) || counts.iter().sum::<u64>() == self.rows)
        });
        assigning.map(|(name, _)| name.as_str()).collect()
    }

    /// Returns whether a column names a split in most rows, or in any if it is named for splits.
    fn assigns(&self, name: &str, counts: &[u64; 3]) -> bool {
        let marked: u64 = counts.iter().sum();
        2 * marked > self.rows || (marked > 0 && is_named_for_splits(name))
    }

    /// Returns the column that assigns rows to splits, and only some to training.
    pub(crate) fn marking(&self) -> Option<&str> {
        let found = self.columns.iter().find(|(name, counts)| {
            let [train, validation, test] = *counts;
            let has_others =
                validation + test > 0 || (train < self.rows && is_named_for_splits(name));
            train > 0 && has_others && self.assigns(name, counts)
        });
        found.map(|(name, _)| name.as_str())
    }

    /// Returns the number of rows in each split of a column. Those with another value are in none.
    pub(crate) fn sizes(&self, column: &str) -> [u64; 3] {
        let counts = self.columns.iter().find(|(name, _)| name == column).map(|it| it.1);
        counts.unwrap_or_default()
    }

    /// Returns the number of all rows.
    pub(crate) fn rows(&self) -> u64 {
        self.rows
    }

    /// Describes the fault of training rows that have a [`Self::marking`] column. The selection of files
    /// takes one split of a data set that has no others, but does not see the files of every job.
    pub(super) fn fault(&self) -> Option<String> {
        let name = self.marking()?;
        let (all, [train, ..]) = (self.rows, self.sizes(name));
        Some(format!(
            "the column `{name}` marks {} of the {all} training rows as not for training; give \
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
        assert_eq!(sizes("part", "test Train val restval"), Some([1, 1, 1]));
        assert_eq!(sizes("SemEval_set", "TRIAL TRAIN TRAIN"), Some([2, 0, 0]));
        assert_eq!(sizes("label", "test train"), None);
        for cells in ["train train", "train bus car", "valid invalid", "train test bus car"] {
            assert_eq!(sizes("part", cells), None, "{cells}");
        }
    }

    #[test]
    fn one_split_shows_its_column() {
        for (cells, expected) in [("train train", 1), ("valid valid invalid", 0)] {
            let mut columns = SplitColumns::default();
            for cell in cells.split(' ') {
                columns.add(&Map::from_iter([("part".to_owned(), Value::from(cell))]));
            }
            assert_eq!(columns.names().len(), expected, "{cells}");
        }
    }
}
