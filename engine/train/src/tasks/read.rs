//! Tasks from the rows of a file, which `fleetune_data` reads as it reads training data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use fleetune_data::{BasicError, ModelFormat, Next, RowFiles, RowReader};
use fleetune_shared::recipe::Prompting;

use super::cells::Row;
use super::item::{Item, ItemReader};
use super::options::EvalOptions;
use crate::{EngineError, Result};

/// The tasks of a file, as one model is asked them.
#[derive(Debug)]
pub struct TaskSet {
    pub(super) items: Vec<Item>,
    /// Notes for the user about rows and columns that are not measured.
    pub(super) notes: Vec<String>,
}

fn hash_of(columns: &Row) -> String {
    let sorted = serde_json::json!(BTreeMap::from_iter(columns));
    format!("{:.16}", blake3::hash(sorted.to_string().as_bytes()).to_hex().as_str())
}

impl TaskSet {
    /// Reads a file for a model whose tokenizer is not at hand, to check it before a job is submitted.
    /// `trained` is the way in which the model was asked in training.
    ///
    /// # Errors
    /// [`EngineError::input`] with the line of an invalid row.
    pub fn preview(path: &Path, trained: &Prompting, options: &EvalOptions) -> Result<Self> {
        let prompting = options.request().over(trained);
        Self::read_by(path, RowReader::new(&prompting, true)?, &prompting, options)
    }

    /// Reads a file for a `format` that has the options already.
    pub(super) fn read(path: &Path, format: &ModelFormat, options: &EvalOptions) -> Result<Self> {
        Self::read_by(path, RowReader::of(format)?, format.prompting(), options)
    }

    fn read_by(
        path: &Path,
        rows: RowReader,
        prompting: &Prompting,
        options: &EvalOptions,
    ) -> Result<Self> {
        let has_rewards = !options.rewards().is_empty();
        let rows = if has_rewards { rows.for_rewards() } else { rows };
        let reader = ItemReader { rows, prompting, has_rewards };
        let mut warnings = BTreeSet::new();
        let mut set = Self::collect(path, options, |row| {
            warnings.extend(reader.rows.warning(row));
            reader.read(row)
        })?;
        set.notes.extend(warnings);
        if !has_rewards {
            set.note_unread_columns();
            set.keep_exact_match_for_questions();
        }
        Ok(set)
    }

    /// Reads each row with `read`, and counts those that are left out.
    pub(super) fn collect(
        path: &Path,
        options: &EvalOptions,
        mut read: impl FnMut(&Row) -> Result<Item, String>,
    ) -> Result<Self> {
        let (mut items, mut left_out) = (Vec::new(), BTreeMap::new());
        let limit = options.limit.unwrap_or(usize::MAX);
        let mut files = RowFiles::new(options.encoding.as_deref())?;
        files.for_each_row(path, |row| {
            let item = read(&row.columns);
            let item = item.map_err(|why| BasicError::input(format!("{}: {why}", row.place)))?;
            if let Some(why) = item.left_out() {
                left_out.entry(why).or_insert((0, row.place)).0 += 1;
            } else if items.len() < limit {
                items.push(Item { place: row.place, hash: hash_of(&row.columns), ..item });
            }
            Ok(if items.len() < limit { Next::Row } else { Next::Stop })
        })?;
        let note = |(why, (count, first))| {
            format!("rows with {why} are left out: {count} (first: {first})")
        };
        let notes: Vec<String> = left_out.into_iter().map(note).chain(files.into_notes()).collect();
        if items.is_empty() {
            let notes: String = notes.iter().map(|note| format!("; {note}")).collect();
            return Err(EngineError::input(format!("{}: has no rows{notes}", path.display())));
        }
        Ok(Self { items, notes })
    }

    fn note_unread_columns(&mut self) {
        let names = self.items.iter().flat_map(|item| &item.unread).map(String::as_str);
        let names = Vec::from_iter(BTreeSet::from_iter(names)).join("`, `");
        if !names.is_empty() {
            self.notes.push(format!("columns of the tasks that are not in any prompt: `{names}`"));
        }
    }

    /// Leaves training rows only their loss if they expect no answer, or if other rows do.
    fn keep_exact_match_for_questions(&mut self) {
        let (has_questions, mut count) = (self.has_graded_questions(), 0);
        for item in self.items.iter_mut().filter(|item| item.is_training_row) {
            if has_questions || item.expected.is_none() {
                count += usize::from(item.expected.take().is_some());
                item.question = None;
            }
        }
        if count > 0 {
            self.notes.push(format!(
                "training rows that give only their loss: {count}; `exact_match` is that of the rows \
                 with `answer` or `pattern`"
            ));
        }
    }

    fn has_graded_questions(&self) -> bool {
        self.items.iter().any(|item| item.expected.is_some() && !item.is_training_row)
    }

    /// Returns the notes for the user about its rows.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns the metrics that are by-products: the exact match of training rows, or the loss of
    /// graded questions.
    #[must_use]
    pub fn secondary_metrics(&self) -> Vec<&'static str> {
        match self.has_graded_questions() {
            false => vec!["exact_match"],
            true if self.items.iter().any(|it| it.has_loss() && it.question.is_none()) => {
                Vec::new()
            }
            true => vec!["loss", "perplexity"],
        }
    }

    /// Returns the expected tokens of the longest task, without its generated answer.
    #[must_use]
    pub fn tokens_of_longest(&self) -> u32 {
        self.items.iter().map(Item::tokens).max().unwrap_or(0)
    }

    /// Checks that each row gives a metric without rewards.
    ///
    /// # Errors
    /// A message with the first row that does not.
    pub fn check_graded(&self) -> Result<(), String> {
        match self.items.iter().find(|item| item.texts.is_none() && item.expected.is_none()) {
            None => Ok(()),
            Some(Item { place, .. }) => Err(format!(
                "{place}: a question without `answer`, `choices` or `pattern` measures nothing; \
                 a row in the layout of training needs its label or answer"
            )),
        }
    }
}
