//! Search for running text that a recipe would learn line by line.

use std::path::PathBuf;

use fleetune_spec::DataFiles;
use fleetune_spec::recipe::{FinetuningTask, RecipeKeys};

use super::options::FileOptions;
use super::{Next, may_be_plain_text, refusal};
use crate::{BasicError, Result};

/// Most files whose beginnings decide whether a data set is running text.
const JUDGED_FILES_MAX: usize = 100;

/// Running text among the training or validation files of a recipe that names no `sample_by`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningText {
    /// First file that shows it.
    pub path: PathBuf,
    /// Whether all files are plain text.
    pub is_all_data: bool,
}

impl RunningText {
    /// Returns whether a recipe must not learn running text as it is. The first edition learns its lines.
    #[must_use]
    pub fn needs_unit(keys: &RecipeKeys) -> bool {
        keys.default_since(2, true, false)
            && keys.sample_by.is_none()
            && keys.task.unwrap_or_default() == FinetuningTask::Sft
    }

    /// Finds running text among `files`, if the recipe [needs a unit](Self::needs_unit).
    ///
    /// # Errors
    /// If the first row of a text file cannot be read.
    pub fn learned_by_lines(keys: &RecipeKeys, files: &[PathBuf]) -> Result<Option<Self>> {
        let texts = Vec::from_iter(files.iter().filter(|path| may_be_plain_text(path)));
        if texts.is_empty() || !Self::needs_unit(keys) {
            return Ok(None);
        }
        let mut reader = FileOptions::of(keys).reader()?;
        let mut is_all_data = texts.len() == files.len();
        for path in texts.into_iter().take(JUDGED_FILES_MAX) {
            reader.for_each_row(path, |_| Ok(Next::Stop))?;
            is_all_data &= reader.text_files.has(path);
        }
        Ok(reader.plain_text.and_then(|it| it.running).map(|path| Self { path, is_all_data }))
    }

    /// Checks that a run reads no running text by lines, in training or in validation.
    ///
    /// # Errors
    /// If it does, or the first row of a text file cannot be read.
    pub fn require_unit(keys: &RecipeKeys, data: &DataFiles) -> Result<()> {
        for files in [&data.sets.concat(), &data.held_out] {
            if let Some(text) = Self::learned_by_lines(keys, files)? {
                return Err(text.refusal());
            }
        }
        Ok(())
    }

    /// Returns the error of a recipe that would learn it by lines.
    #[must_use]
    pub fn refusal(&self) -> BasicError {
        refusal(
            &self.path,
            "looks like running text, but each line would be a row without the text before it; \
             set `sample_by` to `line`, to `paragraph`, or to `document` with `packing: true` and \
             `packing_strategy: bfd_split`",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_work_without_a_unit_must_not_learn_a_book_by_lines() {
        let folder = tempfile::tempdir().unwrap();
        let [book, rows] = ["book.txt", "rows.jsonl"].map(|name| folder.path().join(name));
        std::fs::write(&book, "First:\nWe go.\n\n".repeat(5)).unwrap();
        let found = |keys: &str, files: &[PathBuf]| {
            let found = RunningText::learned_by_lines(&RecipeKeys::read(keys).unwrap(), files);
            found.unwrap().map(|it| it.is_all_data)
        };
        let files = [book, rows];
        assert_eq!([found("r: 4", &files[..1]), found("r: 4", &files)], [Some(true), Some(false)]);
        for keys in ["sample_by: line", "defaults_edition: 1", "task: grpo"] {
            assert_eq!(found(keys, &files), None, "{keys}");
        }
    }
}
