//! Splits within what `datasets` reads as one: those that a column marks, and those of files such as `trainset.csv`.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_spec::{Notice, progress};
use serde_json::{Map, Value};

use super::DataFolder;
use super::formats::is_markdown;
use crate::BasicError;
use crate::format::checks::splits::{KEYWORDS, SplitColumns, split_in};
use crate::rows::{Next, RowFiles};

/// A column that assigns rows to splits. Splits are indices of [`KEYWORDS`].
#[derive(Debug)]
pub(super) struct SplitColumn {
    name: String,
    /// Each file with its number of rows in each split.
    files: Vec<(String, [u64; 3])>,
    /// Number of all rows, with those of no split.
    rows: u64,
}

impl SplitColumn {
    /// Looks for one in the files `names`. It reads only the first row unless that can have one, and
    /// ends after `enough` rows if none of them is held out.
    pub(super) fn find<F: DataFolder>(
        reader: &RowFiles,
        folder: &mut F,
        names: &[String],
        enough: Option<u64>,
    ) -> Result<Option<Self>, F::Error> {
        let (mut columns, mut after_files) = (SplitColumns::default(), Vec::new());
        for name in names {
            let read = reader.with_same_rows().for_each_row(&folder.path(name)?, |row| {
                columns.add(&row.columns);
                progress::advance();
                Ok(if columns.is_settled(enough) { Next::Stop } else { Next::Row })
            });
            match read {
                Ok(Next::Row) => after_files.push(columns.clone()),
                Ok(Next::Stop) => return Ok(None),
                Err(error) if columns.marking().is_some() => return Err(error.into()),
                // The reader that uses the rows comes to the same defect, and reports it with all others.
                Err(BasicError::Input(_)) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
        let Some(name) = columns.marking() else { return Ok(None) };
        let mut before = [0; 3];
        let files = names.iter().zip(&after_files).map(|(file, after)| {
            let sizes = after.sizes(name);
            let own = [0, 1, 2].map(|split| sizes[split] - before[split]);
            before = sizes;
            (file.clone(), own)
        });
        Ok(Some(Self { name: name.to_owned(), files: files.collect(), rows: columns.rows() }))
    }

    /// Returns the split of a row, if its cell names one.
    pub(super) fn split_of(&self, row: &Map<String, Value>) -> Option<usize> {
        split_in(row, &self.name)
    }

    /// Returns the files with rows of a split.
    pub(super) fn files_of(&self, split: usize) -> Vec<String> {
        let own = self.files.iter().filter(|(_, sizes)| sizes[split] > 0);
        own.map(|(name, _)| name.clone()).collect()
    }

    /// Says how many rows of the data set `title` belong to a split.
    pub(super) fn note(&self, title: &str, split: usize) -> Notice {
        let own: u64 = self.files.iter().map(|(_, sizes)| sizes[split]).sum();
        let all = self.rows;
        Notice::note(format!(
            "{title}: by the column `{}`, {own} of {all} rows are the split {}; `{title}#all` has all rows",
            self.name, KEYWORDS[split][0]
        ))
    }
}

/// Refuses a file that is to be one test, if a column marks some of its rows for training.
///
/// # Errors
/// For such a file, and one that cannot be read.
pub fn refuse_marked_splits(reader: &mut RowFiles, path: &Path) -> Result<(), BasicError> {
    let mut columns = SplitColumns::default();
    reader.for_each_row(path, |row| {
        columns.add(&row.columns);
        Ok(if columns.is_settled(None) { Next::Stop } else { Next::Row })
    })?;
    let Some(name) = columns.marking() else { return Ok(()) };
    Err(BasicError::input(format!(
        "the column `{name}` marks some rows of the file for training; send only the rows of the \
         test, or let `fleetune eval --fleet` choose them"
    )))
}

/// Returns the split of each file, if the `names` show both training files and others. A file without a
/// keyword is for training.
///
/// Files belong to different splits if words of their paths differ only in the keyword, as `trainset`
/// and `testset` do. So `contest` beside `devices` names none, nor does `train/test_cases.csv` beside
/// other files in `train`. Pages of Markdown are named for their topics, so each needs a keyword.
pub(super) fn splits_of_files(names: &[String]) -> Option<Vec<usize>> {
    let first = names.first()?;
    let is_shared = |end: &usize| names.iter().all(|name| name.starts_with(&first[..*end]));
    let shared = first.rmatch_indices('/').map(|(at, _)| at + 1).find(is_shared).unwrap_or(0);
    // For the letters around a keyword: the indices of the files with such a word, and the first split that each names.
    let mut forms: BTreeMap<String, BTreeMap<usize, usize>> = BTreeMap::new();
    for (file, name) in names.iter().enumerate() {
        for word in name[shared..].to_lowercase().split(|c: char| !c.is_alphabetic()) {
            for (split, keywords) in KEYWORDS.iter().enumerate() {
                for (before, after) in keywords.iter().filter_map(|it| word.split_once(*it)) {
                    let files = forms.entry(format!("{before}*{after}")).or_default();
                    let named = files.entry(file).or_insert(split);
                    *named = split.min(*named);
                }
            }
        }
    }
    let are_pages = names.iter().all(|name| is_markdown(name));
    let files = forms.into_values().find(|files| {
        files.values().any(|split| *split == 0)
            && files.values().any(|split| *split > 0)
            && (!are_pages || files.len() == names.len())
    })?;
    Some((0..names.len()).map(|file| files.get(&file).copied().unwrap_or(0)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_differ_in_a_keyword_are_splits() {
        for (names, expected) in [
            ("devset.csv testset_refs.csv trainset.csv", Some(vec![1, 2, 0])),
            ("myTestData/a.csv myTrainingData/a.csv", Some(vec![2, 0])),
            ("notes.csv test.csv train1.csv train2.csv", Some(vec![0, 2, 0, 0])),
            ("/dev/train/test.csv /dev/train/train.csv", Some(vec![2, 0])),
            ("contest.csv devices.csv retrieval.csv trains.csv", None),
            ("train/a.csv train/test_cases.csv train/dev_tools.csv", None),
            ("dev.csv test.csv validation.csv", None),
            ("intro.md testing.md training.md", None),
            ("train_test.csv", None),
        ] {
            let all = Vec::from_iter(names.split(' ').map(str::to_owned));
            assert_eq!(splits_of_files(&all), expected, "{names}");
        }
    }
}
