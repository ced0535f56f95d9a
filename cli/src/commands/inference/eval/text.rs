//! Plain text among the rows, which is read as the training has read its own.
//!
//! Flags come first, then `--recipe`, then the training of the model. What the last two say becomes an
//! option only where it can change the rows, so that other evaluations stay equal to earlier ones.

use std::path::Path;

use fleetune_data::encoding::asked::TaskRow;
use fleetune_data::rows::running_text::{BLOCK_TOKENS, PlainText};
use fleetune_data::{Next, RowReader};
use fleetune_shared::Notice;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::recipe::sample_by::SampleBy;
use fleetune_train::tasks::options::{file_options, requested_prompting, set_text_reading};
use serde_json::{Map, Value};

use super::EvalRequest;
use crate::Failure;
use crate::recipe::TextReading;

/// Tokens that a text can have beyond its bytes: BOS, EOS and a leading space.
const ADDED_TOKENS_MAX: usize = 3;
/// Reading of running text for which nothing names a unit.
const RUNNING_TEXT: TextReading =
    TextReading { sample_by: Some(SampleBy::Document), block_tokens: Some(BLOCK_TOKENS as usize) };

impl EvalRequest {
    /// Returns whether the flags and the recipe leave it to the training how plain text is read.
    pub(super) fn needs_text_of_training(&self) -> bool {
        let given = self.keys.text_reading().over(self.text_of_recipe);
        given.sample_by.is_none() || given.block_tokens.is_none()
    }

    /// Returns whether the rows begin with plain text, for weights that were asked as `trained`.
    pub(crate) fn has_plain_text(&self, trained: &Prompting) -> Result<bool, Failure> {
        let is_text = |bytes: Option<usize>| Some(bytes.is_some());
        Ok(self.data.text.is_some() || self.judge_texts(&self.data.file, trained, is_text)?)
    }

    /// Sets how plain text is read, and returns what the user must know of that.
    pub(crate) fn read_text_like(
        &mut self,
        of_training: TextReading,
        trained: &Prompting,
    ) -> Result<Vec<Notice>, Failure> {
        let (given, named) = (self.keys.text_reading(), self.text_of_recipe.over(of_training));
        let is_running = self.data.text.as_ref().is_some_and(|it| it.running.is_some());
        let (inherited, like) = if is_running && given.over(named).sample_by.is_none() {
            (named.over(RUNNING_TEXT), "as a training would read it")
        } else {
            (named, "as in training")
        };
        let mut notices = Vec::new();
        let mut unit = given.sample_by;
        if self.data.text.is_some() && unit.is_none() {
            unit = inherited.sample_by.filter(|it| *it != SampleBy::Line);
            notices.push(unit_notice(inherited.sample_by.map(|it| (it, like))));
        }
        set_text_reading(&mut self.options, unit, given.block_tokens);
        let (None, Some(tokens)) = (given.block_tokens, inherited.block_tokens) else {
            return Ok(notices);
        };
        // The tokenizer may be on the coordinator, so the evaluator decides whether a text does exceed a block.
        let may_exceed =
            |bytes: Option<usize>| (bytes? + ADDED_TOKENS_MAX > tokens).then_some(true);
        if self.judge_texts(&self.rows_for(trained)?, trained, may_exceed)? {
            set_text_reading(&mut self.options, unit, Some(tokens));
            notices.push(Notice::note(format!(
                "plain text is measured in blocks of up to {tokens} tokens if a text is longer, \
                 {like}; `--block-tokens` sets another size"
            )));
        }
        Ok(notices)
    }

    /// Returns whether one way of reading plain text suits all these `trainings`.
    pub(crate) fn reads_text_alike(
        &self,
        trainings: &[TextReading],
        trained: &Prompting,
    ) -> Result<bool, Failure> {
        let [first, others @ ..] = trainings else { return Ok(true) };
        let options_for = |training: &TextReading| -> Result<_, Failure> {
            let mut request = self.clone();
            request.read_text_like(*training, trained)?;
            Ok(request.options)
        };
        for other in others.iter().filter(|it| *it != first) {
            if options_for(other)? != options_for(first)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Passes the bytes of each row's plain text to `judge` until that has a verdict; `false` without one.
    fn judge_texts(
        &self,
        file: &Path,
        trained: &Prompting,
        judge: impl Fn(Option<usize>) -> Option<bool>,
    ) -> Result<bool, Failure> {
        let prompting = requested_prompting(&self.options).over(trained);
        let reader = RowReader::new(&prompting, true)?;
        let mut files = file_options(&self.options).for_layout(&prompting.layout).reader()?;
        let mut verdict = None;
        files.for_each_row(file, |row| {
            verdict = judge(text_bytes(&reader, &row.columns));
            Ok(if verdict.is_some() { Next::Stop } else { Next::Row })
        })?;
        Ok(verdict == Some(true))
    }
}

/// Returns the length of a row that is plain text. The evaluation itself reports an invalid row.
fn text_bytes(reader: &RowReader, row: &Map<String, Value>) -> Option<usize> {
    match reader.read_task(row).ok()? {
        TaskRow::Text(cell, _) => cell.as_str().map(str::len),
        TaskRow::Asked(asked, _) => asked.example.as_ref()?.plain_text().map(str::len),
        TaskRow::Unasked => None,
    }
}

/// Says what a row of a text file is if no flag names that. `inherited` has the unit and its reason.
fn unit_notice(inherited: Option<(SampleBy, &str)>) -> Notice {
    let unit = inherited.map_or(SampleBy::Line, |(unit, _)| unit);
    let row = PlainText { unit, running: None }.row();
    let like = inherited.map(|(_, like)| format!(", {like}")).unwrap_or_default();
    Notice::note(format!(
        "the data is plain text, and {row}{like}; `--sample-by` sets another unit"
    ))
}
