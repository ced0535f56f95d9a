//! Conversion of parsed lines to stored rows: tokens, `max_length` and statistics.

use std::collections::BTreeMap;

use fleetune_shared::progress;
use fleetune_shared::recipe::{DataFormat, DataSettings, OverLength};
use rayon::prelude::*;
use serde::{Deserialize, Serialize};

use super::batch::Row;
use super::encode::{EncodedSample, Encoder};
use super::format::{Line, Sample};
use super::store::RowWriter;
use crate::{BasicError, Result};

/// Maximum number of unusable rows that are reported.
const PROBLEMS_MAX: usize = 20;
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
    /// Adds the statistics of other rows.
    pub(super) fn add(&mut self, other: &Self) {
        self.rows += other.rows;
        self.dropped += other.dropped;
        self.truncated += other.truncated;
        self.tokens += other.tokens;
        self.supervised += other.supervised;
        self.longest = self.longest.max(other.longest);
    }

    /// Counts a line of a file that is kept. A line can have several rows.
    pub(super) fn count(&mut self, rows: &[Row]) {
        self.rows += 1;
        for row in rows {
            self.tokens += row.input_ids.len() as u64;
            self.supervised += row.supervised() as u64;
            self.longest = self.longest.max(row.input_ids.len());
        }
    }
}

pub(super) fn at(place: &str, why: impl std::fmt::Display) -> BasicError {
    BasicError::input(format!("{place}: {why}"))
}

/// Tokenises lines, applies `max_length` and stores the rows.
pub(super) struct RowCollector<'a> {
    settings: &'a DataSettings,
    encoder: Option<&'a Encoder<'a>>,
    pub(super) writer: RowWriter,
    pub(super) stats: DataStats,
    pub(super) lost: RewrittenTurns,
    pub(super) unread: Unread,
    pub(super) verdicts: Vec<bool>,
    /// Unusable rows. `None` ends the reading at the first one.
    problems: Option<&'a mut Vec<String>>,
}

/// Tokens of one line of a file.
struct Tokenised {
    /// One sample, or two for a pair.
    samples: Vec<EncodedSample>,
    verdict: Option<bool>,
}

/// Tokenises a line. Text requires an `encoder`.
fn tokenised(line: Line, encoder: Option<&Encoder<'_>>) -> Result<Tokenised> {
    let answer = |sample: Sample| -> Result<EncodedSample> {
        let mut answer = encoded(sample, encoder)?;
        if answer.row.supervised() == 0 {
            return Err(BasicError::input(
                "an answer has no supervised token; inspect it with `fleetune train --preview`",
            ));
        }
        answer.row.label_completion();
        // The last turn is always learned.
        answer.lost.clear();
        Ok(answer)
    };
    Ok(match line {
        Line::One(sample) => Tokenised { samples: vec![encoded(sample, encoder)?], verdict: None },
        Line::Pair(pair) => {
            let [chosen, rejected] = *pair;
            Tokenised { samples: vec![answer(chosen)?, answer(rejected)?], verdict: None }
        }
        Line::Labelled(sample, verdict) => {
            Tokenised { samples: vec![answer(sample)?], verdict: Some(verdict) }
        }
    })
}

fn encoded(sample: Sample, encoder: Option<&Encoder<'_>>) -> Result<EncodedSample> {
    match (sample, encoder) {
        (Sample::Tokens(row), _) => Ok(row.into()),
        (sample, Some(encoder)) => encoder.encode_sample(sample),
        (_, None) => Err(BasicError::input("text needs a tokenizer, and the model has none")),
    }
}

/// Names of columns and other parts of rows that are missing from the prompts, each with the first row that has it.
#[derive(Debug, Default)]
pub(super) struct Unread(BTreeMap<String, String>);

impl Unread {
    pub(super) fn add(&mut self, name: String, place: &str) {
        if self.0.len() < UNREAD_NAMES_MAX {
            self.0.entry(name).or_insert_with(|| place.to_owned());
        }
    }

    pub(super) fn note(self) -> Option<String> {
        let (_, place) = self.0.first_key_value()?;
        let names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        Some(format!("not in any prompt: {} (first seen in {place})", names.join(", ")))
    }
}

/// Assistant turns that are not trained on because the template rewrites them.
#[derive(Debug, Default)]
pub(super) struct RewrittenTurns {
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

    pub(super) fn note(self) -> Option<String> {
        let Self { turns, rows, first } = self;
        first.map(|first| {
            format!(
                "{turns} assistant turns of {rows} rows are not trained on, because the chat template rewrites them when \
                 later messages follow (first: {first}); use a template with {{% generation %}} blocks to include them"
            )
        })
    }
}

impl<'a> RowCollector<'a> {
    pub(super) fn new(
        settings: &'a DataSettings,
        encoder: Option<&'a Encoder<'a>>,
        writer: RowWriter,
        problems: Option<&'a mut Vec<String>>,
    ) -> Self {
        let (stats, lost, unread, verdicts) = Default::default();
        Self { settings, encoder, writer, stats, lost, unread, verdicts, problems }
    }

    /// Tokenises the waiting lines on all cores and stores them in order.
    pub(super) fn encode(&mut self, waiting: &mut Vec<(String, Result<Line>)>) -> Result<()> {
        let encoder = self.encoder;
        let rows: Vec<(String, Result<Tokenised>)> = waiting
            .par_drain(..)
            .map(|(place, line)| {
                let tokenised =
                    line.and_then(|line| tokenised(line, encoder).map_err(|why| at(&place, why)));
                progress::advance();
                (place, tokenised)
            })
            .collect();
        for (place, tokenised) in rows {
            let stored = tokenised.and_then(|line| self.store(line, &place));
            match (stored, &mut self.problems) {
                (Err(error), Some(problems)) if problems.len() < PROBLEMS_MAX => {
                    problems.push(error.to_string());
                }
                (stored, _) => stored?,
            }
        }
        Ok(())
    }

    fn store(&mut self, line: Tokenised, place: &str) -> Result<()> {
        let mut lost = Vec::new();
        let mut rows = Vec::with_capacity(line.samples.len());
        for sample in line.samples {
            lost.extend(sample.lost);
            sample.unread.into_iter().for_each(|name| self.unread.add(name, place));
            rows.push(sample.row);
        }
        if let Some(rows) = self.admit(rows).map_err(|why| at(place, why))? {
            self.lost.count(place, &lost);
            self.stats.count(&rows);
            self.verdicts.extend(line.verdict);
            rows.iter().try_for_each(|row| self.writer.push(row))?;
        }
        Ok(())
    }

    /// Keeps, truncates, drops or refuses the rows of a line.
    fn admit(&mut self, mut rows: Vec<Row>) -> Result<Option<Vec<Row>>, String> {
        if rows.iter().any(|row| row.supervised() == 0) {
            return Err("nothing to learn: no token carries a label; \
                        leave the row out, or inspect it with `fleetune train --preview`"
                .into());
        }
        let length = rows.iter().map(|row| row.input_ids.len()).max().unwrap_or_default();
        let max_length = self.settings.max_length;
        if length <= max_length || self.settings.packing.splits() {
            return Ok(Some(rows));
        }
        match self.settings.over_length {
            OverLength::Error => Err(format!(
                "{length} tokens, longer than `max_length` {max_length}; raise `max_length`, or choose \
                 `over_length: truncate` or `drop`"
            )),
            OverLength::Drop => {
                self.stats.dropped += 1;
                Ok(None)
            }
            OverLength::Truncate => {
                let whole = rows.clone();
                rows.iter_mut().for_each(|row| row.truncate(max_length, self.settings.truncation));
                let same = rows.len() == 2 && rows[0] == rows[1];
                if same || rows.iter().any(|row| row.supervised() == 0) {
                    self.stats.dropped += 1;
                    return Ok(None);
                }
                self.stats.truncated += 1;
                // A completion with a label is truncated where it is used, because more of it can
                // fit after another prompt.
                let judged = self.settings.format == DataFormat::Kto;
                Ok(Some(if judged { whole } else { rows }))
            }
        }
    }
}
