//! Conversion of files to stored rows, in blocks of a few hundred rows.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use fleetune_shared::ModelSpec;
use fleetune_shared::progress;
use fleetune_shared::recipe::{DataFormat, DataSettings, OverLength};
use rayon::prelude::*;
use serde::{Deserialize, Serialize};

use super::batch::Row;
use super::cache;
use super::compat::RowRules;
use super::encode::{EncodedSample, Encoder};
use super::format::{Columns, Context, Line, Sample, normalize_names};
use super::rows::{self, FileRow, Next, bytes_of};
use super::store::{RowStore, RowWriter};
use super::tokenizer::Tokenizer;
use crate::{BasicError, Result};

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

/// Maximum number of rows that are tokenised together, and maximum size of their text.
const ROWS_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 32 << 20;
/// Most names that a note lists. A file can have any number of columns.
const UNREAD_NAMES_MAX: usize = 100;
const NAME_CHARS_MAX: usize = 60;

/// Result of loading files.
pub(super) struct Loaded {
    /// Rows in order. A pair is two rows.
    pub(super) store: RowStore,
    pub(super) note: Note,
}

/// Information about the files that is stored with their rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) stats: DataStats,
    /// Notes for the user.
    pub(super) notes: Vec<String>,
    /// Number of sequences in each set.
    pub(super) sets: Vec<u32>,
    /// Whether each row's completion is desirable; empty unless the rows have labels (KTO).
    pub(super) verdicts: Vec<bool>,
}

fn at(place: &str, why: impl std::fmt::Display) -> BasicError {
    BasicError::input(format!("{place}: {why}"))
}

/// Reads, renders and tokenises the files of all sets, or loads their rows from the folder `cache`
/// if an earlier run stored them there. The cache holds only rows of the current rules.
pub(super) fn load(
    sets: &[Vec<PathBuf>],
    settings: &DataSettings,
    tokenizer: Option<&Tokenizer>,
    spec: &ModelSpec,
    cache: Option<&Path>,
    rules: RowRules,
) -> Result<Loaded> {
    let Some(folder) = cache.filter(|_| rules == RowRules::Current) else {
        return tokenise(sets, settings, tokenizer, spec, rules, None, None);
    };
    let key = cache::key(sets, settings, tokenizer, spec)?;
    let path = folder.join(key.to_string());
    if let Some((store, note)) = RowStore::open(&path) {
        cache::touch(&path);
        return Ok(Loaded { store, note });
    }
    let loaded = tokenise(sets, settings, tokenizer, spec, rules, Some(&path), None)?;
    if cache::key(sets, settings, tokenizer, spec)? != key {
        let _ = std::fs::remove_file(&path);
        return Err(BasicError::machine("the data changed while it was read; start again"));
    }
    cache::trim(folder, &path);
    Ok(loaded)
}

/// Maximum number of unusable rows that are reported.
const PROBLEMS_MAX: usize = 20;

/// Reads files without a cache. Adds unusable rows to `problems` and continues with the next row,
/// until there are [`PROBLEMS_MAX`].
///
/// # Errors
/// If a file cannot be read, or if no row is usable.
pub(super) fn check(
    sets: &[Vec<PathBuf>],
    settings: &DataSettings,
    tokenizer: Option<&Tokenizer>,
    spec: &ModelSpec,
    problems: &mut Vec<String>,
) -> Result<Loaded> {
    tokenise(sets, settings, tokenizer, spec, RowRules::Current, None, Some(problems))
}

fn tokenise(
    sets: &[Vec<PathBuf>],
    settings: &DataSettings,
    tokenizer: Option<&Tokenizer>,
    spec: &ModelSpec,
    rules: RowRules,
    kept_as: Option<&Path>,
    problems: Option<&mut Vec<String>>,
) -> Result<Loaded> {
    let encoder = tokenizer.map(|t| Encoder::new(t, spec, settings)).transpose()?;
    let encoder = encoder.as_ref();
    let has_template = encoder.is_some_and(|e| e.template.is_some());
    let context = Context { settings, has_template, vocab_size: spec.vocab_size };
    let mut collector = RowCollector {
        settings,
        encoder,
        writer: RowWriter::new(kept_as.and_then(Path::parent))?,
        stats: DataStats::default(),
        lost: RewrittenTurns::default(),
        unread: Unread::default(),
        verdicts: Vec::new(),
        problems,
    };
    let mut read = 0;
    let mut waiting = Vec::with_capacity(ROWS_AT_ONCE);
    let mut bytes_waiting = 0;
    let mut rows_of_sets = vec![0; sets.len()];
    let files =
        sets.iter().enumerate().flat_map(|(set, paths)| paths.iter().map(move |p| (set, p)));
    for (set, path) in files {
        let before = collector.stats.rows;
        let mut layout = settings.format;
        let next = rows::for_each(path, |FileRow { place, columns }| {
            bytes_waiting += columns.values().map(bytes_of).sum::<usize>();
            let line = normalize_names(columns, settings).and_then(|mut columns| {
                if layout == DataFormat::Auto {
                    layout = context.detect(&Columns::new(&columns))?;
                }
                rules.apply(&mut columns, layout, has_template);
                let columns = Columns::new(&columns);
                let line = context.line(layout, &columns)?;
                for name in columns.unread() {
                    let name: String = name.escape_debug().take(NAME_CHARS_MAX).collect();
                    collector.unread.add(format!("column `{name}`"), &place);
                }
                Ok(line)
            });
            let line = line.map_err(|why| at(&place, why));
            let failed = line.is_err();
            waiting.push((place, line));
            read += 1;
            if failed || waiting.len() == ROWS_AT_ONCE || bytes_waiting > BYTES_AT_ONCE {
                collector.encode(&mut waiting)?;
                bytes_waiting = 0;
            }
            Ok(if settings.rows_max == Some(read) { Next::Stop } else { Next::Row })
        });
        // An error of an earlier row is reported before the error that ended the reading.
        collector.encode(&mut waiting)?;
        rows_of_sets[set] += (collector.stats.rows - before) as u32;
        if next? == Next::Stop {
            break;
        }
    }
    let RowCollector { writer, stats, lost, unread, verdicts, .. } = collector;
    if stats.rows == 0 {
        let names: Vec<_> = sets.iter().flatten().map(|path| path.display().to_string()).collect();
        return Err(BasicError::input(format!(
            "{}: no row is left to train on ({} read, {} dropped); raise `max_length` or give more data",
            names.join(", "),
            read,
            stats.dropped
        )));
    }
    let notes = [unread.note(), lost.note()].into_iter().flatten().collect();
    let note = Note { stats, notes, sets: rows_of_sets, verdicts };
    Ok(Loaded { store: writer.finish(kept_as, &note)?, note })
}

struct RowCollector<'a> {
    settings: &'a DataSettings,
    encoder: Option<&'a Encoder<'a>>,
    writer: RowWriter,
    stats: DataStats,
    lost: RewrittenTurns,
    unread: Unread,
    verdicts: Vec<bool>,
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
struct Unread(BTreeMap<String, String>);

impl Unread {
    fn add(&mut self, name: String, place: &str) {
        if self.0.len() < UNREAD_NAMES_MAX {
            self.0.entry(name).or_insert_with(|| place.to_owned());
        }
    }

    fn note(self) -> Option<String> {
        let (_, place) = self.0.first_key_value()?;
        let names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        Some(format!("not in any prompt: {} (first seen in {place})", names.join(", ")))
    }
}

/// Assistant turns that are not trained on because the template rewrites them.
#[derive(Debug, Default)]
struct RewrittenTurns {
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

    fn note(self) -> Option<String> {
        let Self { turns, rows, first } = self;
        first.map(|first| {
            format!(
                "{turns} assistant turns of {rows} rows are not trained on, because the chat template rewrites them when \
                 later messages follow (first: {first}); use a template with {{% generation %}} blocks to include them"
            )
        })
    }
}

impl RowCollector<'_> {
    /// Tokenises the waiting lines on all cores and stores them in order.
    fn encode(&mut self, waiting: &mut Vec<(String, Result<Line>)>) -> Result<()> {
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
