//! Released functions that only call their successors. They are apart from `compat`, which the
//! modules of these types import. Those that return ids refuse images, which ids cannot hold.

use std::path::Path;

use fleetune_spec::ModelSpec;
use fleetune_spec::recipe::{DataSettings, Prompting};
use serde_json::{Map, Value};

use crate::batch::{TokenBatch, TokenRow};
use crate::encoding::text::TextEncoder;
use crate::sets::dataset::batch_of;
use crate::steps::loader::{longest_batch, next_batches, trial_batch};
use crate::steps::prefetch::{TokenStep, prefetched_step};
use crate::tokens::Tokens;
use crate::{
    AskedRow, Dataset, Example, Loader, MicroBatch, ModelFormat, Prefetcher, Question, Result, Row,
    RowReader, RowRules, Step, Tokenizer,
};

impl AskedRow {
    /// Reads one row. [`RowReader`] reads many faster.
    ///
    /// # Errors
    /// A message with the column or the template that is invalid.
    pub fn read(
        row: &Map<String, Value>,
        prompting: &Prompting,
        has_template: bool,
    ) -> Result<Self, String> {
        RowReader::new(prompting, has_template).map_err(|error| error.to_string())?.read(row)
    }
}

impl Example {
    /// Returns the tokens and labels that training makes of the row. Of a row that is longer than
    /// the model's context, the end can be missing.
    ///
    /// # Errors
    /// If the row is left out, or the tokenizer or its chat template refuses it.
    pub fn encode(&self, tokenizer: &Tokenizer, spec: &ModelSpec) -> Result<Row> {
        TextEncoder::new(tokenizer, spec, RowRules::Current)?.example(self, spec)?.into_text()
    }
}

impl Question {
    /// Returns the tokens of [`Self::text`] at the start of a sequence, without a chat template.
    ///
    /// # Errors
    /// If the vocabulary cannot represent the text.
    pub fn text_ids(&self, tokenizer: &Tokenizer) -> Result<Vec<u32>> {
        Ok(Tokens::of_text(self, true, tokenizer)?.into_holder())
    }
}

impl Dataset {
    /// Concatenates sequences to a micro-batch.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn micro_batch(&self, sequences: &[usize]) -> Result<MicroBatch> {
        batch_of(self, sequences)?.into_text()
    }
}

fn token_rows(rows: &[&Row]) -> Vec<TokenRow> {
    rows.iter().map(|row| Row::clone(row).into()).collect()
}

impl Tokenizer {
    /// Loads the tokenizer that a recipe's rows need, with the chat template of the recipe. Returns
    /// `None` if the rows are already tokenised or the model has no tokenizer.
    ///
    /// # Errors
    /// Those of [`Self::load`] and [`Self::use_chat_template`].
    pub fn for_rows(model_path: &Path, settings: &DataSettings) -> Result<Option<Self>> {
        Ok(ModelFormat::for_rows(model_path, None, settings)?.map(|it| it.tokenizer().clone()))
    }
}

impl MicroBatch {
    /// Concatenates rows and shifts their labels.
    #[must_use]
    pub fn of(rows: &[&Row]) -> Self {
        TokenBatch::of(&token_rows(rows)).into_holder()
    }

    /// Concatenates pairs of rows like [`Self::of`], and stores the common prompt of a pair only
    /// once. The last prompt token is stored for both rows, because it predicts a different token
    /// in each.
    #[must_use]
    pub fn from_pairs(rows: &[&Row]) -> Self {
        Self::from_groups(rows.chunks(2))
    }

    /// Concatenates groups of any size like [`Self::from_pairs`]. The first row of a group stores its
    /// prompt.
    #[must_use]
    pub fn from_groups<'a>(groups: impl IntoIterator<Item = &'a [&'a Row]>) -> Self {
        let groups = Vec::from_iter(groups.into_iter().map(token_rows));
        TokenBatch::from_groups(groups.iter().map(Vec::as_slice)).into_holder()
    }

    /// Returns the first example of each pair, or the second if `offset` is 1.
    #[must_use]
    pub fn every_second(&self, offset: usize) -> Self {
        TokenBatch::from(self.clone()).every_second(offset).into_holder()
    }

    #[doc(hidden)]
    pub fn of_pairs(rows: &[&Row]) -> Self {
        Self::from_pairs(rows)
    }
}

impl Prefetcher {
    /// Returns the next step.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn next_step(&mut self) -> Result<Step> {
        let TokenStep { batches, cursor, epochs_done } = prefetched_step(self)?;
        let batches = batches.into_iter().map(Tokens::into_text).collect::<Result<_>>()?;
        Ok(Step { batches, cursor, epochs_done })
    }

    #[doc(hidden)]
    pub fn begin(loader: Loader) -> Self {
        Self::spawn(loader)
    }
}

impl Loader {
    /// Returns the micro-batches of one optimizer step, or their sub-batches. There is at least
    /// one, and none is empty.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn next_step(&mut self) -> Result<Vec<MicroBatch>> {
        next_batches(self)?.into_iter().map(Tokens::into_text).collect()
    }

    /// Returns the largest micro-batch or sub-batch that any order can produce. If it fits in
    /// memory, all later ones do.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn longest_step(&self) -> Result<MicroBatch> {
        longest_batch(self)?.into_text()
    }

    /// Returns the batch of [`Self::longest_step`], or `None` if the next step has one of the same
    /// size.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn trial_step(&self) -> Result<Option<MicroBatch>> {
        trial_batch(self)?.map(Tokens::into_text).transpose()
    }

    #[doc(hidden)]
    pub fn in_pieces(self, tokens: Option<usize>) -> Self {
        self.with_sub_batches(tokens)
    }
}

#[doc(hidden)]
impl Tokenizer {
    pub fn decode_plain(&self, ids: &[u32]) -> Result<String> {
        self.decode_without_specials(ids)
    }
}
