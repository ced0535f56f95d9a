//! The flags that choose columns.

use clap::Args;

use super::table::{Column, Table, names};
use crate::Failure;

/// Columns that the user has chosen.
#[derive(Debug, Default, Args)]
pub(super) struct ColumnArgs {
    /// Column that the model reads; repeat it for several [default: found by names]
    ///
    /// The default takes the columns with a name such as `text`, `question`, `context` or `title`,
    /// or the only one beside the answer. It leaves out metadata such as ids, times, places and
    /// user names, explanations, and numbers beside a text. A `question` gets its options: columns
    /// such as `A` to `D`, or a list `choices`. A `system` column with sentences is the system
    /// message. A model with a vision tower also sees the column with images. Any other column
    /// needs this flag, whether the model should read it or not.
    ///
    /// A column of the prompt gets a warning if it gives a class away: it is filled only for some
    /// classes, has few values that each go with one class, or contains the label.
    #[arg(long, value_name = "NAME")]
    pub(super) prompt_column: Vec<String>,
    /// Column that the model learns to write [default: found by names and values]
    ///
    /// The default is the only column with a name such as `answer`, `label`, `summary` or `sql`. Of
    /// two columns, it is also the one with a few repeated values. A table with one column of text
    /// is learned as plain text, and `--set dataset_format=text` always does so. Any other table
    /// needs this flag, and so does one with a column that can rate its answers.
    ///
    /// The values decide whether the answer is a class, several labels, JSON or text. Labels can be
    /// a list, or have `,`, `;` or `|` between them. For a column of 0 and 1 for each label, repeat
    /// the flag. Of a list of `captions` or `answers`, the first is learned. All `answers` count,
    /// unless the lists are stored as text or some are empty. `translation.de` names a language of a
    /// nested `translation`.
    #[arg(long, value_name = "NAME")]
    pub(super) answer_column: Vec<String>,
    /// Like --answer-column, but values that repeat little or are long count as classes too
    ///
    /// Numbered labels get their names from a column such as `label_text`, from the ClassLabel of a
    /// Parquet file, saved dataset or dataset card, or from `--set id2label`. A row with an empty
    /// cell, NaN or a ClassLabel of -1 is unlabelled, and is left out. `1` and `1.0` are one class.
    ///
    /// A classifier's system prompt lists the classes if they fit 2,048 bytes, or 240 if `max_length`
    /// is given or rows may be unable to share their prompt. Its validation set is
    /// stratified, and a small one grows to about three rows per class, up to 20 % of the data.
    /// Best weights and sweeps go by `exact_match`, or by `macro_f1` if the largest class has three
    /// times the rows of the median one. Macro F1 is measured only at the end if fewer than ten
    /// validation rows are outside the largest class. A classifier trains for up to 10 epochs to reach
    /// 100 steps, and a small model gets up to five times the usual learning rate.
    #[arg(long, value_name = "NAME", conflicts_with = "answer_column")]
    pub(super) label_column: Option<String>,
    /// The same as --prompt-column
    #[arg(long, value_name = "NAME")]
    pub(super) text_column: Vec<String>,
}

impl ColumnArgs {
    /// Returns whether a flag names a column of the prompt.
    pub(super) fn names_prompt(&self) -> bool {
        !self.prompt_column.is_empty() || !self.text_column.is_empty()
    }

    /// Iterates over the columns that flags name as the answer.
    pub(super) fn answers(&self) -> impl Iterator<Item = &String> {
        self.answer_column.iter().chain(&self.label_column)
    }

    /// Finds the columns that flags name as the answer.
    pub(super) fn named_answers<'a>(&self, table: &'a Table) -> Result<Vec<&'a Column>, Failure> {
        let mut answers = named(table, "--answer-column", &self.answer_column)?;
        answers.extend(named(table, "--label-column", self.label_column.as_slice())?);
        Ok(answers)
    }
}

/// Finds the columns that a `flag` names.
pub(super) fn named<'a>(
    table: &'a Table,
    flag: &str,
    all: &[String],
) -> Result<Vec<&'a Column>, Failure> {
    let find = |name: &String| {
        table.column(name).ok_or_else(|| {
            let known = names(&table.those(|_| true));
            Failure::usage(&format!("{flag} is `{name}`, expected one of the columns {known}"))
        })
    };
    all.iter().map(find).collect()
}
