//! Way back from the sequences of a dataset to the rows of its files, which are read again.

use std::collections::HashMap;
use std::path::PathBuf;

use fleetune_spec::progress;
use fleetune_spec::recipe::RowLayout;

use crate::class_codes::Recoding;
use crate::column_names::written_name;
use crate::encoding::left_out::LeftOut;
use crate::rows::options::FileOptions;
use crate::rows::spellings::Spellings;
use crate::rows::{FileRow, Next, at};
use crate::{BasicError, Result};

/// Files that a dataset was loaded from.
#[derive(Debug, Default)]
pub(super) struct Origin {
    pub(super) files: Vec<PathBuf>,
    /// Number of rows that were read from each of them.
    pub(super) file_rows: Vec<u64>,
    pub(super) options: FileOptions,
    pub(super) left_out: LeftOut,
    /// Layout to whose codes the classes of the files are translated, if they are.
    pub(super) codes: Option<RowLayout>,
}

impl Origin {
    /// Passes the rows of the first `count` examples to `take`, each after its example's index.
    pub(super) fn for_each_row(
        &self,
        count: usize,
        mut take: impl FnMut(usize, FileRow, Spellings) -> Result<()>,
    ) -> Result<()> {
        let (mut reader, mut read) = (self.options.reader()?, 0);
        for file in &self.files {
            let recoding = self.codes.as_ref().map(|codes| Recoding::of_file(file, codes));
            let recoding = recoding.transpose()?.unwrap_or_default();
            let next = reader.for_each_spelled_row(file, |mut row, spellings| {
                progress::advance();
                read += 1;
                let Some(index) = self.left_out.example_of_row(read - 1) else {
                    return Ok(Next::Row);
                };
                recoding.apply(&mut row.columns);
                take(index, row, spellings)?;
                Ok(if index + 1 < count { Next::Row } else { Next::Stop })
            })?;
            if next == Next::Stop {
                return Ok(());
            }
        }
        Err(BasicError::machine("the data changed while it was read; start again"))
    }

    /// Returns the index of the first example of each file. It reads all files but the last.
    pub(super) fn starts(&self) -> Result<Vec<usize>> {
        let mut reader = self.options.reader()?;
        let mut read = 0;
        let mut examples = 0;
        let mut starts = vec![0];
        for file in &self.files[..self.files.len().saturating_sub(1)] {
            reader.for_each_row(file, |_| {
                progress::advance();
                examples += usize::from(self.left_out.example_of_row(read).is_some());
                read += 1;
                Ok(Next::Row)
            })?;
            starts.push(examples);
        }
        Ok(starts)
    }

    /// Numbers the values of a column, and returns the number for each of the first `count` sequences.
    pub(super) fn classes(&self, column: &str, count: usize) -> Result<Vec<usize>> {
        let example = |sequence: usize| self.left_out.example_of_sequence(sequence);
        let (mut numbers, mut classes) = (HashMap::new(), Vec::with_capacity(count));
        self.for_each_row(example(count.saturating_sub(1)) + 1, |_, FileRow { place, columns }, _| {
            let Some(name) = written_name(&columns, column) else {
                let found = Vec::from_iter(columns.keys().map(String::as_str)).join("`, `");
                let why = format!(
                    "column `{column}`, which `stratify_by_column` names, is missing; found `{found}`"
                );
                return Err(at(&place, why));
            };
            let cell = &columns[name];
            let class = cell.as_str().map_or_else(|| cell.to_string(), |it| it.trim().to_owned());
            let next = numbers.len();
            classes.push(*numbers.entry(class).or_insert(next));
            Ok(())
        })?;
        Ok((0..count).map(|sequence| classes[example(sequence)]).collect())
    }
}
