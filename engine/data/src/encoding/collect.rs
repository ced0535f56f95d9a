//! Conversion of parsed lines to stored rows: tokens, `max_length` and statistics.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_spec::recipe::{DataFormat, DataSettings, OverLength, TruncationMode};
use serde::{Deserialize, Serialize};

use super::encode::Encoder;
use super::expected_columns::ExpectedColumns;
use super::left_out::LeftOut;
use super::remarks::{Remark, Remarks};
use super::scan::PROBLEMS_MAX;
use super::store::RowWriter;
use super::tokenised::{Finished, Pending, Placed, Tokenised, Waiting};
use super::truncation::{ImageLength, keep, truncated};
use super::unmasked::UnmaskedRows;
use crate::Result;
use crate::batch::{IGNORED, TokenRow};
use crate::format::{Kind, Line};
use crate::reading::Reading;
use crate::rows::at;

/// Most names that a note lists. A file can have any number of columns.
const UNREAD_NAMES_MAX: usize = 100;

/// Statistics of the loaded files, part of `report.json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataStats {
    /// Rows kept.
    pub rows: u64,
    /// Rows dropped because they were longer than `max_length`, or because truncation left nothing
    /// to train on.
    pub dropped: u64,
    /// Rows truncated to `max_length`.
    pub truncated: u64,
    /// Tokens of all rows kept.
    pub tokens: u64,
    /// Tokens of all rows kept that are trained on.
    pub supervised: u64,
    /// Length of the longest row in tokens.
    pub longest: usize,
}

impl DataStats {
    /// Returns the mean tokens of a row, with both sides of a pair; `None` without rows.
    #[must_use]
    pub fn row_tokens(&self) -> Option<f64> {
        (self.rows > 0).then(|| self.tokens as f64 / self.rows as f64)
    }

    /// Adds the statistics of other rows.
    pub(crate) fn add(&mut self, other: &Self) {
        self.rows += other.rows;
        self.dropped += other.dropped;
        self.truncated += other.truncated;
        self.tokens += other.tokens;
        self.supervised += other.supervised;
        self.longest = self.longest.max(other.longest);
    }

    /// Counts a line of a file that is kept. A line can have several rows.
    pub(crate) fn count(&mut self, rows: &[TokenRow]) {
        self.rows += 1;
        for row in rows {
            self.tokens += row.input_ids.len() as u64;
            self.supervised += row.supervised() as u64;
            self.longest = self.longest.max(row.input_ids.len());
        }
    }
}

/// Tokenises lines, applies `max_length` and stores the rows.
pub(crate) struct RowCollector<'a> {
    settings: &'a DataSettings,
    reading: Reading,
    encoder: Option<Arc<Encoder>>,
    /// Lines that are being tokenised while the caller reads on.
    pending: Option<Pending>,
    pub(crate) writer: RowWriter,
    pub(crate) stats: DataStats,
    pub(crate) lost: RewrittenTurns,
    pub(crate) unread: Unread,
    /// Number of lines whose prompt is shortened.
    pub(crate) shortened: u64,
    pub(crate) remarks: Remarks,
    pub(crate) unmasked: UnmaskedRows,
    pub(crate) verdicts: Vec<bool>,
    pub(crate) expected: ExpectedColumns,
    pub(crate) left_out: LeftOut,
    /// Unusable rows. `None` ends the reading at the first one.
    problems: Option<&'a mut Vec<String>>,
}

/// Names of columns and other parts of rows that are missing from the prompts, each with the first row that has it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Unread(BTreeMap<String, String>);

impl Unread {
    pub(crate) fn add(&mut self, name: String, place: &str) {
        if self.0.len() < UNREAD_NAMES_MAX {
            self.0.entry(name).or_insert_with(|| place.to_owned());
        }
    }

    /// Adds the names of `other` that it lacks.
    pub(crate) fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(name, place)| self.add(name, &place));
    }

    pub(super) fn places_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.0.values_mut()
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Returns whether `other` has all its names.
    pub(crate) fn is_within(&self, other: &Self) -> bool {
        self.0.keys().all(|name| other.0.contains_key(name))
    }

    pub(crate) fn note(&self) -> Option<String> {
        let (_, place) = self.0.first_key_value()?;
        let names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        Some(format!(
            "not in any prompt: {} (first seen in {place}), so the model never sees that text",
            names.join(", ")
        ))
    }
}

/// Assistant turns that are not trained on because the template has no place for them, not even as last turns.
#[derive(Debug, Default)]
pub(crate) struct RewrittenTurns {
    turns: u64,
    rows: u64,
    first: Option<String>,
}

impl RewrittenTurns {
    fn count(&mut self, place: &str, messages: &[usize]) {
        let Some(message) = messages.first() else { return };
        self.turns += messages.len() as u64;
        self.rows += 1;
        self.first.get_or_insert_with(|| format!("{place}, message {message}"));
    }

    pub(crate) fn note(self) -> Option<String> {
        let Self { turns, rows, first } = self;
        first.map(|first| {
            format!(
                "{turns} assistant turns of {rows} rows are not trained on, because the chat template rewrites them \
                 (first: {first}); use a template with {{% generation %}} blocks to include them"
            )
        })
    }
}

impl<'a> RowCollector<'a> {
    pub(crate) fn new(
        settings: &'a DataSettings,
        encoder: Option<&Encoder>,
        reading: Reading,
        writer: RowWriter,
        problems: Option<&'a mut Vec<String>>,
    ) -> Self {
        let encoder = encoder.map(|encoder| Arc::new(encoder.clone()));
        let (pending, stats, lost, unread, remarks, verdicts) = Default::default();
        Self {
            settings,
            reading,
            encoder,
            pending,
            writer,
            stats,
            lost,
            unread,
            shortened: 0,
            remarks,
            unmasked: UnmaskedRows::default(),
            verdicts,
            expected: ExpectedColumns::default(),
            left_out: LeftOut::default(),
            problems,
        }
    }

    /// Starts to tokenise lines on all cores, and stores those of the call before.
    /// [`Self::encode`] must follow the last call.
    pub(crate) fn begin(&mut self, lines: Placed<Waiting>) -> Result<()> {
        let begun = Pending::begin(lines, self.encoder.clone())?;
        // After an error the later lines are not stored, so that it stays the first one.
        self.store_pending()?;
        self.pending = Some(begun);
        Ok(())
    }

    /// Tokenises lines on all cores, and stores all lines so far in order.
    pub(crate) fn encode(&mut self, lines: Placed<Waiting>) -> Result<()> {
        self.begin(lines)?;
        self.store_pending()
    }

    fn store_pending(&mut self) -> Result<()> {
        let rows = self.pending.take().map(Pending::wait).unwrap_or_default();
        for (place, tokenised) in rows {
            let stored = tokenised.and_then(|Finished { prompt, line, shortened_to }| {
                self.writer.begin_line(prompt);
                if let Some(tokens) = shortened_to {
                    self.shortened += 1;
                    self.remarks.count(&[Remark::Shortened(tokens)], &place);
                }
                self.store(line, &place)
            });
            match (stored, &mut self.problems) {
                (Err(error), Some(problems)) if problems.len() < PROBLEMS_MAX => {
                    problems.push(error.to_string());
                }
                (stored, _) => stored?,
            }
        }
        Ok(())
    }

    fn store(&mut self, mut line: Tokenised, place: &str) -> Result<()> {
        let turns = if line.kind.is_single() { line.samples.split_off(1) } else { Vec::new() };
        let first = self.stats.rows;
        self.store_sequence(line, place)?;
        let has_end = self.stats.rows > first;
        let stored = turns.into_iter().try_for_each(|turn| {
            self.store_sequence(Line { samples: vec![turn], kind: Kind::One }, place)
        });
        self.left_out.add(first..self.stats.rows, has_end);
        stored
    }

    /// Stores the samples of a line as one sequence, unless it is dropped.
    fn store_sequence(&mut self, line: Tokenised, place: &str) -> Result<()> {
        let (mut lost, mut remarks) = (Vec::new(), Vec::new());
        let mut rows = Vec::with_capacity(line.samples.len());
        let is_raw_text = line.samples.iter().all(|sample| sample.is_raw_text);
        for sample in line.samples {
            if sample.is_cut && sample.row.supervised() == 0 && !self.reading.is_prompts() {
                // Its answer is far from the tokens that stay.
                self.remarks.count(&[Remark::PromptTooLong], place);
                self.stats.dropped += 1;
                return Ok(());
            }
            lost.extend(sample.lost);
            remarks.extend(sample.remarks);
            sample.unread.into_iter().for_each(|name| self.unread.add(name, place));
            rows.push(sample.row);
        }
        let is_unmasked = rows.iter().all(|row| !row.labels.contains(&IGNORED));
        let answers_fit = rows.iter().all(|row| row.supervised() < self.settings.max_length);
        let with_images = ImageLength::of(&rows);
        if with_images.is_some() {
            // Their size decides whether the line is dropped.
            self.writer.forbid_reuse();
        }
        let admitted = self.admit(rows, is_raw_text, &mut remarks);
        let Some(rows) = admitted.map_err(|why| at(place, why))? else {
            if let Some(length) = with_images {
                self.remarks.count(&[Remark::TooLongWithImages(length)], place);
            } else if answers_fit && !is_unmasked && self.encoder.is_some() {
                self.remarks.count(&[Remark::PromptTooLong], place);
            }
            self.stats.dropped += 1;
            return Ok(());
        };
        self.lost.count(place, &lost);
        self.remarks.count(&remarks, place);
        if is_unmasked {
            self.unmasked.count(place);
        }
        self.stats.count(&rows);
        rows.iter().try_for_each(|row| self.writer.push(row, place))?;
        match line.kind {
            Kind::Labelled(verdict) => self.verdicts.push(verdict),
            Kind::Prompt(record, expected) => {
                self.expected.push(self.stats.rows as usize - 1, expected);
                self.writer.push_record(record)?;
            }
            Kind::One | Kind::Unended | Kind::Pair | Kind::UnendedPair(_) | Kind::Tie => {}
        }
        Ok(())
    }

    /// Keeps, truncates, drops or refuses the rows of a line. Packing splits none with images.
    fn admit(
        &mut self,
        mut rows: Vec<TokenRow>,
        is_raw_text: bool,
        remarks: &mut Vec<Remark>,
    ) -> Result<Option<Vec<TokenRow>>, String> {
        let is_prompt = self.reading.is_prompts();
        if !is_prompt && rows.iter().any(|row| row.supervised() == 0) {
            return Err("nothing to learn: no token carries a label; \
                        leave the row out, or inspect it with `fleetune train --preview`"
                .into());
        }
        let length = rows.iter().map(|row| row.input_ids.len()).max().unwrap_or_default();
        let DataSettings { max_length, truncation, format, .. } = *self.settings;
        let with_images = ImageLength::of(&rows);
        if length <= max_length || (self.settings.packing.splits() && with_images.is_none()) {
            return Ok(Some(rows));
        }
        match self.settings.over_length {
            OverLength::Error => {
                let longer = self.reading.longer_than(self.settings, is_raw_text);
                Err(match with_images {
                    Some(length) => format!("{length}, {longer}; {}", length.remedy()),
                    None => format!("{length} tokens, {longer}"),
                })
            }
            OverLength::Drop => Ok(None),
            OverLength::Truncate if is_prompt => {
                if rows.iter_mut().try_for_each(|row| keep(row, max_length, truncation)).is_none() {
                    return Ok(None);
                }
                self.stats.truncated += 1;
                Ok(Some(rows))
            }
            OverLength::Truncate => {
                let is_preference = matches!(format, DataFormat::Preference | DataFormat::Kto);
                let cut =
                    truncated(&rows, is_preference, max_length, truncation, self.reading.rules());
                let Some(cut) = cut else { return Ok(None) };
                self.stats.truncated += 1;
                remarks.extend(is_preference.then_some(match truncation {
                    TruncationMode::KeepStart => Remark::AnswerCut,
                    TruncationMode::KeepEnd => Remark::PromptCut,
                }));
                // A completion with a label is truncated where it is used, because more of it can
                // fit after another prompt.
                Ok(Some(if format == DataFormat::Kto { rows } else { cut }))
            }
        }
    }
}
