//! Checks that the files and rows of one split do not have the names of several.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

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

/// Columns whose first cell names a split, with their number of rows for each split.
#[derive(Default)]
pub(super) struct SplitColumns {
    rows: u64,
    columns: Vec<(String, [u64; 3])>,
}

impl SplitColumns {
    pub(super) fn add(&mut self, row: &Map<String, Value>) {
        let split_in = |name: &str| split_named(row.get(name)?.as_str()?);
        if self.rows == 0 {
            let named = row.keys().filter(|name| split_in(name).is_some());
            self.columns = named.map(|name| (name.clone(), [0; 3])).collect();
        }
        self.rows += 1;
        for (name, counts) in &mut self.columns {
            if let Some(split) = split_in(name) {
                counts[split] += 1;
            }
        }
    }

    /// Returns a warning if a column assigns most rows to splits, and only some to training.
    pub(super) fn warning(&self) -> Option<String> {
        self.columns.iter().find_map(|(name, [train, validation, test])| {
            let (held_out, all) = (validation + test, self.rows);
            (*train > 0 && held_out > 0 && 2 * (train + held_out) > all).then(|| {
                format!(
                    "rows of different splits are read as one: the column `{name}` marks \
                     {held_out} of {all} rows for validation or test; save each split as its own file"
                )
            })
        })
    }
}

/// Returns one file of each split if `names` belong to several: training, validation, then test.
///
/// Files belong to different splits if words of their paths differ only in the keyword, as `trainset`
/// and `testset` do. So `contest` beside `devices` names none, nor does `train/test_cases.csv` beside
/// other files in `train`.
fn joined_splits(names: &[String]) -> Vec<&str> {
    // For the letters around a keyword: the files with such a word, and the splits that each names.
    let mut forms: BTreeMap<String, BTreeMap<&str, [bool; 3]>> = BTreeMap::new();
    for name in names {
        for word in name.to_lowercase().split(|c: char| !c.is_alphabetic()) {
            for (split, keywords) in KEYWORDS.iter().enumerate() {
                for (before, after) in keywords.iter().filter_map(|it| word.split_once(*it)) {
                    let files = forms.entry(format!("{before}*{after}")).or_default();
                    files.entry(name.as_str()).or_default()[split] = true;
                }
            }
        }
    }
    for files in forms.values() {
        if (0..KEYWORDS.len()).all(|split| files.values().any(|named| !named[split])) {
            let first = |split: usize| files.iter().find(|(_, named)| named[split]).map(|it| *it.0);
            return (0..KEYWORDS.len()).filter_map(first).collect();
        }
    }
    Vec::new()
}

/// Returns a warning if the files `names`, which are read as one split, belong to several.
pub(crate) fn joined_warning(names: &[String]) -> Option<String> {
    let files = joined_splits(names);
    (!files.is_empty()).then(|| {
        format!(
            "files of different splits are read as one: {}; name those for training in \
             `dataset_name`, and those for validation in `eval_dataset`",
            files.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_of_splits_is_no_column_of_classes() {
        let warning = |cells: &str| {
            let mut columns = SplitColumns::default();
            for cell in cells.split(' ') {
                columns.add(&Map::from_iter([("part".to_owned(), Value::from(cell))]));
            }
            columns.warning()
        };
        assert!(warning("test Train val restval").unwrap().contains("`part` marks 2 of 4 rows"));
        for cells in ["train train", "train bus car", "valid invalid", "train test bus car"] {
            assert_eq!(warning(cells), None, "{cells}");
        }
    }

    #[test]
    fn names_that_differ_in_a_keyword_are_splits() {
        for (names, joined) in [
            (
                "devset.csv testset_refs.csv trainset.csv",
                "trainset.csv devset.csv testset_refs.csv",
            ),
            ("myTestData/a.csv myTrainingData/a.csv", "myTrainingData/a.csv myTestData/a.csv"),
            ("notes.csv test.csv train1.csv train2.csv", "train1.csv test.csv"),
            ("contest.csv devices.csv retrieval.csv trains.csv", ""),
            ("train/a.csv train/test_cases.csv train/dev_tools.csv", ""),
            ("dev.csv valid.csv validation.csv", ""),
            ("train_test.csv", ""),
        ] {
            let names = Vec::from_iter(names.split(' ').map(str::to_owned));
            assert_eq!(joined_splits(&names).join(" "), joined);
        }
    }
}
