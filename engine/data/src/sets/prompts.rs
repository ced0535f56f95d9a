//! Prompts that a model answers in training, with the columns that rewards read. They are loaded,
//! stored and mixed as the rows of a [`Dataset`] are.

use std::collections::HashMap;

use fleetune_spec::recipe::{DataSettings, PromptStyle};
use fleetune_spec::{BlobHash, DataFiles, ModelSpec};
use serde_json::{Map, Value};

use super::dataset::Dataset;
use super::datasets::Datasets;
use super::overlap::new_rows;
use super::split::Split;
use crate::chat::tokenizer::Tokenizer;
use crate::encoding::collect::DataStats;
use crate::encoding::expected_columns::reply_in;
use crate::encoding::source::RowSource;
use crate::reading::{PromptLimit, Reading, limited};
use crate::rows::options::FileOptions;
use crate::rows::spellings::Spellings;
use crate::stored::{ResultOrder, RowRules};
use crate::tokens::Tokens;
use crate::{BasicError, Result};

/// A prompt with the rest of its row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prompt {
    /// Tokens that the model continues; at least one.
    pub input_ids: Vec<u32>,
    /// Text or list of messages, never truncated. Null if the row has only token ids.
    pub prompt: Value,
    /// Other columns of the row, with the names and values that the file has. A column that
    /// only other rows have is null, as in `datasets`.
    pub columns: Map<String, Value>,
}

/// Prompts with access by index, at least one. They stay on disk, and clones share them.
#[derive(Clone, Debug)]
pub struct Prompts {
    pub(super) rows: Dataset,
    /// Totals of the prompts. No token is `supervised`.
    pub stats: DataStats,
    /// Notes for the user about the rows.
    pub notes: Vec<String>,
}

impl Prompts {
    /// Wraps rows that were read as [`Reading::Prompts`].
    pub(crate) fn of(mut rows: Dataset) -> Self {
        Self { stats: rows.stats, notes: std::mem::take(&mut rows.notes), rows }
    }

    /// Returns those that are not marked as trained, as [`new_rows`] does.
    ///
    /// # Errors
    /// If they cannot be read back.
    pub fn without(&self, are_trained: &[bool]) -> Result<Self> {
        let new = Self::of(new_rows(&self.rows, are_trained)?);
        Ok(Self { notes: self.notes.clone(), ..new })
    }

    /// Returns how the prompts ask the model: `None` for token ids and rendered prompts.
    #[must_use]
    pub fn style(&self) -> Option<PromptStyle> {
        self.rows.style()
    }

    /// Returns the names of the columns that rewards get.
    #[must_use]
    pub fn column_names(&self) -> Vec<String> {
        self.rows.columns.iter().cloned().collect()
    }

    /// Returns the number of prompts.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether there is no prompt.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the number of tokens of prompt `i`, without reading it.
    #[must_use]
    pub fn tokens_of(&self, i: usize) -> usize {
        self.rows.tokens_of(i)
    }

    /// Reads the row of prompt `i` as its file has it.
    ///
    /// # Errors
    /// If it cannot be read back. Only `task: generate` stores it.
    pub fn original(&self, i: usize) -> Result<Map<String, Value>> {
        self.rows.with_record(i)?.1.original().map_err(unreadable(i))
    }

    /// Returns a hash that identifies the tokens, the columns and their order.
    #[must_use]
    pub fn hash(&self) -> BlobHash {
        self.rows.hash()
    }

    /// Reads prompt `i`, which must be less than [`Self::len`], for a model to answer.
    ///
    /// # Errors
    /// If it cannot be read back.
    pub fn get(&self, i: usize) -> Result<Tokens<Prompt>> {
        let (row, record) = self.rows.with_record(i)?;
        let (prompt, mut columns) = record.parse().map_err(unreadable(i))?;
        for name in self.rows.columns.iter() {
            columns.entry(name.as_str()).or_insert(Value::Null);
        }
        Ok(row.map(|row| Prompt { input_ids: row.input_ids, prompt, columns }))
    }

    /// Reads the reply that prompt `i` expects: an assistant's message, the text, number or list of its
    /// cell, or null if it has none.
    ///
    /// # Errors
    /// If it cannot be read back.
    pub fn expected_at(&self, i: usize) -> Result<Value> {
        let Some(column) = self.rows.expected_column(i) else { return Ok(Value::Null) };
        let (prompt, columns) = self.rows.with_record(i)?.1.parse().map_err(unreadable(i))?;
        Ok(reply_in(columns, column, &prompt))
    }

    /// Returns the spellings of the rows that have any, by the index of their prompt. The prompts must
    /// be in the order of their files, as those of `task: generate` are.
    ///
    /// # Errors
    /// If the files cannot be read again.
    pub fn spellings(&self) -> Result<HashMap<usize, Spellings>> {
        let mut found = HashMap::new();
        self.rows.origin.for_each_row(self.len(), |index, _, spellings| {
            if !spellings.is_empty() {
                found.insert(index, spellings);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Returns the stored rows of prompts.
    #[must_use]
    pub fn rows(&self) -> &Dataset {
        &self.rows
    }
}

fn unreadable(i: usize) -> impl Fn(serde_json::Error) -> BasicError {
    move |why| {
        BasicError::machine(format!("the stored prompt {} cannot be read back: {why}", i + 1))
    }
}

/// The two sets of prompts of a run. The notes of the second count prompts that occur in both.
#[derive(Clone, Debug)]
pub struct PromptSets {
    pub train: Prompts,
    /// Prompts for evaluation.
    pub held_out: Option<Prompts>,
}

impl PromptSets {
    /// Loads, holds out and mixes prompts as [`Datasets::load`] does rows. `over_length` applies to
    /// those of more than `prompt_tokens_max` tokens. Token ids need no tokenizer.
    ///
    /// # Errors
    /// If no prompt is left, or if a row is damaged, has no prompt or is too long. The message names
    /// the file and line of the first such row.
    pub fn load(
        files: &DataFiles,
        settings: &DataSettings,
        prompt_tokens_max: usize,
        tokenizer: Option<&Tokenizer>,
        spec: &ModelSpec,
        seed: u64,
    ) -> Result<Self> {
        let settings = &limited(settings, prompt_tokens_max);
        let reading = Reading::Prompts(RowRules::Current, PromptLimit::Own, None);
        let options = &FileOptions::of_settings(settings);
        let source = RowSource {
            sets: &files.sets,
            settings,
            tokenizer,
            spec,
            reading,
            order: ResultOrder::ByCalls,
            options,
            tools: None,
        };
        Datasets::read(source, Split::ByTasks.into(), files, seed).map(Self::of)
    }

    /// Wraps sets that were read as [`Reading::Prompts`].
    pub(crate) fn of(Datasets { train, held_out }: Datasets) -> Self {
        Self { train: Prompts::of(train), held_out: held_out.map(Prompts::of) }
    }
}
