//! Conversion of a file's rows to lines, a block at a time, with the checks and counts of all rows.

use std::mem::take;
use std::sync::{Arc, Mutex, PoisonError};

use fleetune_spec::recipe::DataFormat;
use serde_json::{Map, Value};

use super::collect::Unread;
use super::empty_prompts::EmptyPrompts;
use super::shorten::{self, Shortener};
use super::tokenised::{Placed, PromptLength, Waiting};
use super::unmeasured::{Unmeasured, may_become_tie, may_outgrow, trimmed_prompt};
use crate::Result;
use crate::chat::template::sandbox;
use crate::column_names::is_id_column;
use crate::format::checks::RowChecks;
use crate::format::checks::flags::RowFlags;
use crate::format::{Kind, Line, Parser, Purpose};
use crate::rows::{FileRow, at};

const NAME_CHARS_MAX: usize = 60;

/// Rules that hold for all rows.
pub(super) struct ParsingRules {
    pub(super) purpose: Purpose,
    pub(super) shortener: Option<Arc<Shortener>>,
    pub(super) flags: RowFlags,
    /// Whether flags are taken out of the rows. Rewards get those of a prompt.
    pub(super) removes_flags: bool,
}

/// State of the present file.
#[derive(Default)]
struct File {
    set: usize,
    follows_flags: bool,
    /// The last error of a row that has shown no format.
    unknown_columns: Option<String>,
    /// Copy of the parser for the rows that may have to be read again.
    copy: Option<Arc<Parser>>,
}

/// Parser of rows with all that it has found.
pub(super) struct Parsing {
    rules: ParsingRules,
    pub(super) parser: Parser,
    /// The parser before any row.
    unused_parser: Arc<Parser>,
    file: File,
    /// Number of rows so far.
    read: u64,
    /// Checks of each data set.
    pub(super) checks: Vec<RowChecks>,
    pub(super) unread: Unread,
    /// Indices of the rows that are left out, apart from those of `empty_answers`.
    pub(super) unused: Vec<u64>,
    pub(super) empty_prompts: EmptyPrompts,
    pub(super) empty_answers: EmptyAnswers,
}

impl Parsing {
    pub(super) fn new(parser: Parser, rules: ParsingRules, checks: Vec<RowChecks>) -> Box<Self> {
        let (file, read, unread, unused, empty_prompts, empty_answers) = Default::default();
        Box::new(Self {
            rules,
            unused_parser: Arc::new(parser.clone()),
            parser,
            file,
            read,
            checks,
            unread,
            unused,
            empty_prompts,
            empty_answers,
        })
    }

    pub(super) fn begin_file(&mut self, set: usize, follows_flags: bool) {
        self.parser.begin_file();
        self.file = File { set, follows_flags, ..File::default() };
    }

    /// Parses the next rows, and returns itself with their lines.
    ///
    /// # Errors
    /// If a template does not end.
    pub(super) fn parse(
        mut self: Box<Self>,
        rows: Vec<Result<FileRow>>,
    ) -> Result<(Box<Self>, Placed<Waiting>)> {
        Arc::make_mut(&mut self.unused_parser).recoding = self.parser.recoding.clone();
        let renders = shorten::renders(self.rules.shortener.as_deref(), &self.parser);
        let reached = Arc::new(Mutex::new(String::new()));
        let place = Arc::clone(&reached);
        let work = move || {
            let lines = Vec::from_iter(rows.into_iter().filter_map(|row| {
                self.read += 1;
                let row = match row {
                    Ok(row) => row,
                    Err(error) => return Some((String::new(), Err(error))),
                };
                place.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&row.place);
                self.line(row)
            }));
            (self, lines)
        };
        if !renders {
            return Ok(work());
        }
        sandbox::host(work)
            .map_err(|why| at(&reached.lock().unwrap_or_else(PoisonError::into_inner), why))
    }

    /// Returns the line of a row with its place; `None` if the row is left out.
    fn line(&mut self, row: FileRow) -> Option<(String, Result<Waiting>)> {
        let (FileRow { place, mut columns }, index) = (row, self.read - 1);
        let checks = &mut self.checks[self.file.set];
        checks.begin_row(&columns);
        if self.file.follows_flags
            && let Some(flag) = self.rules.flags.excluding(&columns)
            && checks.exclude(flag, &place)
        {
            self.unused.push(index);
            return None;
        }
        if self.rules.removes_flags {
            columns.retain(|name, cell| !self.rules.flags.has(name, cell));
        }
        checks.see_cells(&columns);
        let ParsingRules { purpose, shortener, .. } = &self.rules;
        let whole = shortener.as_ref().filter(|it| it.tries_whole(&columns));
        let whole = whole.map(|it| (Arc::clone(it), columns.clone()));
        let at_once = shortener.as_deref().filter(|_| whole.is_none());
        let mut trimmed = trimmed_prompt(at_once, &self.unused_parser, &columns, *purpose);
        let uses = shorten::read(at_once, &mut self.parser, columns, *purpose, &mut |name| {
            if !is_id_column(name) {
                self.unread.add(column_title(name), &place);
            }
        });
        let shortened_to = self.parser.cut.and(at_once).map(|it| it.tokens_max);
        let mut length = shortened_to.map_or(PromptLength::Whole, PromptLength::Shortened);
        let is_unasked = uses.as_ref().is_ok_and(|uses| uses.is_unasked);
        let mut line = uses.map(|uses| uses.into_line());
        if let (Some((shortener, row)), Ok(Some(whole))) = (whole, &line) {
            let tokens = shortener.tokens_max;
            let row = self.unmeasured(shortener, row, whole);
            if may_become_tie(whole) {
                match row.measured() {
                    Ok(measured) => {
                        (trimmed, self.parser.findings) = (measured.trimmed, measured.findings);
                        if let Some(short) = measured.short {
                            (line, length) = (Ok(Some(short)), PromptLength::Shortened(tokens));
                        }
                    }
                    Err(why) => line = Err(why),
                }
            } else {
                length = PromptLength::Unmeasured(row);
            }
        }
        if let Ok(Some(line)) = &line
            && !self.checks[self.file.set].end_row(line, take(&mut self.parser.findings), &place)
        {
            self.unused.push(index);
            return None;
        }
        match line.transpose() {
            None if is_unasked => {
                self.empty_prompts.add(&place);
                self.unused.push(index);
            }
            None => self.empty_answers.add(index, place),
            Some(Ok(Line { kind: Kind::Tie, .. })) => self.empty_answers.add_tie(index, place),
            // Columns of no format are one problem of the file, not one of each row.
            Some(Err(why))
                if self.parser.format == DataFormat::Auto
                    && self.file.unknown_columns.replace(why.clone()).as_ref() == Some(&why) => {}
            Some(line) => {
                let line = line.map(|line| Waiting { line, trimmed, length });
                let line = line.map_err(|why| at(&place, why));
                return Some((place, line));
            }
        }
        None
    }

    /// Keeps the row that has just been read as the line `whole`, until its tokens are known.
    fn unmeasured(
        &mut self,
        shortener: Arc<Shortener>,
        row: Map<String, Value>,
        whole: &Line,
    ) -> Unmeasured {
        let copy = self.file.copy.take().filter(|it| it.format == self.parser.format);
        let parser = copy.unwrap_or_else(|| Arc::new(self.parser.clone()));
        self.file.copy = Some(Arc::clone(&parser));
        let may_outgrow = whole.samples.first().is_some_and(may_outgrow);
        let (unused_parser, purpose) = (Arc::clone(&self.unused_parser), self.rules.purpose);
        Unmeasured { shortener, parser, unused_parser, row, purpose, may_outgrow }
    }
}

/// Returns the words for a column in a note.
pub(super) fn column_title(name: &str) -> String {
    let name: String = name.escape_debug().take(NAME_CHARS_MAX).collect();
    format!("column `{name}`")
}

/// Rows that are left out because an answer is empty, or because the two of a pair are equal.
#[derive(Default)]
pub(super) struct EmptyAnswers {
    pub(super) rows: Vec<u64>,
    first: Option<String>,
    /// Number of the pairs among the rows.
    pub(super) ties: usize,
    first_tie: Option<String>,
}

impl EmptyAnswers {
    fn add(&mut self, row: u64, place: String) {
        self.rows.push(row);
        self.first.get_or_insert(place);
    }

    fn add_tie(&mut self, row: u64, place: String) {
        self.rows.push(row);
        self.ties += 1;
        self.first_tie.get_or_insert(place);
    }

    pub(super) fn note_of_ties(&self) -> Option<String> {
        let first = self.first_tie.as_ref()?;
        let ties = self.ties;
        Some(format!(
            "pairs whose `chosen` equals `rejected` are left out: {ties} (first: {first})"
        ))
    }

    pub(super) fn note(&self) -> Option<String> {
        let (rows, first) = (self.rows.len() - self.ties, self.first.as_ref()?);
        Some(format!("rows with an empty answer are left out: {rows} (first: {first})"))
    }
}
