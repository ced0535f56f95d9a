//! CSV files: recognition of the dialect, and records with their line numbers.
//!
//! The `csv` crate accepts every input by design, so that an open quotation mark swallows the rows
//! after it. The splitter here refuses what RFC 4180 leaves without a meaning.

use std::io::{self, BufRead};
use std::ops::Range;
use std::path::Path;

use fleetune_spec::{Notice, progress};
use serde_json::Value;

use super::charset::ADVICE;
use super::table::{
    COLUMNS_MAX, HEAD_RECORDS, Header, Record, header_index, index_below_remarks, titles_note,
};
use super::{FileRow, HEAD_BYTES, Next, ROW_BYTES_MAX, Take, decode, refusal, unreadable};
use crate::values::is_blank;
use crate::{BasicError, Result};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// Advice for a file whose quotation marks may be a part of its texts.
pub(super) const NO_QUOTING: &str =
    "if the file quotes no cells, set `dataset_quoting: false` (`eval --quoting false`)";

/// Rule that finds the index of the header among the first records.
type HeaderRule = fn(&[Record]) -> Option<usize>;

/// The way in which a file writes its table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Dialect {
    delimiter: u8,
    /// `true` if a space follows each delimiter.
    spaced: bool,
    /// `true` if quotation marks are known to be ordinary characters.
    is_unquoted: bool,
    /// Number of records above the header.
    titles: usize,
    /// `true` if the header begins as a comment does.
    is_comment: bool,
    /// `true` if the header has several names or a known one, and the next lines fit it.
    is_sound: bool,
    /// Line of the header. The lines above it are titles.
    header_line: u64,
    header_cells: usize,
    /// Number of names in the header that a row format knows.
    known_names: usize,
    /// `true` if the header has several names, and the next lines have as many cells.
    is_regular: bool,
}

impl Dialect {
    /// Recognises the dialect from the beginning of a file. It takes the delimiter that gives the
    /// header with the most known names, then with the most cells, and else `usual`.
    pub(super) fn of(head: &[u8], usual: u8, is_unquoted: bool) -> Self {
        // Excel's line `sep=;` names the delimiter.
        let (delimiters, header_line) = match head {
            [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] => (vec![*delimiter], 2),
            _ => (Vec::from_iter(DELIMITERS.into_iter().rev().chain([usual])), 1),
        };
        let plain = |delimiter| Self { delimiter, is_unquoted, header_line, ..Self::default() };
        let best = |rule: HeaderRule| {
            let all = delimiters.iter().filter_map(|one| plain(*one).with_header(head, rule));
            all.max_by_key(|dialect| (dialect.known_names, dialect.header_cells))
        };
        let Some(first) = best(|records| Some(header_index(records))) else {
            return plain(delimiters[delimiters.len() - 1]);
        };
        if first.is_sound {
            return first;
        }
        let is_remark = first.is_comment || first.header_cells == 1;
        match best(index_below_remarks) {
            Some(lower) if is_remark || lower.delimiter == first.delimiter => lower,
            _ => first,
        }
    }

    fn with_header(self, head: &[u8], rule: HeaderRule) -> Option<Self> {
        let mut splitter = Splitter::new(head, self, &|| true);
        let records = std::iter::from_fn(|| splitter.next().ok().flatten());
        let records: Vec<Record> = records.take(HEAD_RECORDS).collect();
        let titles = rule(&records)?;
        let (header, below) = records.get(titles..)?.split_first()?;
        // The end of the head can cut a line.
        let whole = below.len().saturating_sub(usize::from(head.len() == HEAD_BYTES));
        Some(Self {
            spaced: header.is_spaced(),
            titles,
            is_comment: header.is_comment(),
            is_sound: (header.cells.len() > 1 || header.known_names() > 0)
                && below[..whole].iter().all(|record| record.fits(header)),
            header_line: header.line,
            header_cells: header.cells.len(),
            known_names: header.known_names(),
            is_regular: header.filled() >= 2
                && records.len() >= 2
                && records.iter().all(|record| record.cells.len() == header.cells.len()),
            ..self
        })
    }

    pub(super) fn unquoted(self) -> Self {
        Self { is_unquoted: true, ..self }
    }

    pub(super) fn has_tabs(self) -> bool {
        self.delimiter == b'\t'
    }

    /// Returns a note on the lines above the header, or a warning if it looks like a comment.
    pub(super) fn header_notice(self, path: &Path) -> Option<Notice> {
        let place = format!("{}: line {}", path.display(), self.header_line);
        if self.is_comment && self.spaced {
            return Some(Notice::warning(format!(
                "{place} looks like a comment, but has the cells of a row, so it names the \
                 columns; if it is a comment, remove it"
            )));
        }
        let titles = self.titles;
        (titles > 0).then(|| Notice::note(format!("{place} {}", titles_note(titles, "line"))))
    }

    /// Returns a warning for a cell such as `12.500` or `1,250` between semicolons, which
    /// spreadsheets write where the decimal sign is a comma.
    pub(super) fn doubtful_number(&self, row: &FileRow) -> Option<Notice> {
        let is_doubtful = |cell: &&str| {
            let number = cell.trim_matches(|it: char| it.is_whitespace() || "-$€%".contains(it));
            let (whole, part) = number.split_once(['.', ',']).unwrap_or_default();
            part.len() == 3 && part.parse::<u16>().is_ok() && matches!(whole.parse(), Ok(1..=999))
        };
        let cells = (self.delimiter == b';').then(|| row.columns.values())?;
        let cell = cells.filter_map(Value::as_str).find(is_doubtful)?;
        Some(Notice::warning(format!(
            "{}: in `{cell}`, rewards take a point for the decimal sign and a comma for \
             thousands, also in a table with semicolons; write numbers like 1234.5",
            row.place
        )))
    }

    /// Returns whether a file that could be plain text is a table.
    pub(super) fn is_table(&self) -> bool {
        self.known_names >= 2 || (self.has_tabs() && self.is_regular)
    }
}

/// `quotes` is asked whether quotation marks enclose cells, but only if a cell begins with one.
pub(super) fn rows(
    path: &Path,
    reader: impl BufRead,
    dialect: Dialect,
    quotes: &dyn Fn() -> bool,
    take: &mut Take<'_>,
) -> Result<Next> {
    let name = path.display().to_string();
    let mut splitter = Splitter::new(reader, dialect, quotes);
    let Some(first) = splitter.next().map_err(|fault| fault.into_error(path))? else {
        return Ok(Next::Row);
    };
    let line = first.line;
    let header = Header::new(first).map_err(|why| refusal(path, format!("line {line} {why}")))?;
    let mut width = None;
    loop {
        let record = match splitter.next() {
            Ok(None) => return Ok(Next::Row),
            Ok(Some(record)) if header.is_repeated_by(&record) => continue,
            Ok(Some(record)) => check_width(&record, &header, dialect, &mut width).map(|()| record),
            Err(fault @ Fault::Record { .. }) => Err(fault),
            Err(fault) => return Err(fault.into_error(path)),
        };
        let row = record.map_err(|fault| fault.into_error(path)).map(|Record { line, cells }| {
            FileRow { place: format!("{name}: line {line}"), columns: header.columns(cells) }
        });
        if take(row)? == Next::Stop {
            return Ok(Next::Stop);
        }
    }
}

/// Passes the header and the records below it to `see`, up to the first that [`rows`] would refuse.
///
/// # Errors
/// The line of that record; `None` if the file cannot be read.
pub(super) fn check(
    reader: impl BufRead,
    dialect: Dialect,
    mut see: impl FnMut(&Record) -> Next,
) -> Result<Next, Option<u64>> {
    let mut splitter = Splitter::new(reader, dialect, &|| true);
    let (mut header, mut width) = (None, None);
    while let Some(record) = splitter.next().map_err(Fault::line)? {
        progress::advance();
        if see(&record) == Next::Stop {
            return Ok(Next::Stop);
        }
        let Some(names) = &header else {
            header = Some(Header::new(record).map_err(|_| Some(dialect.header_line))?);
            continue;
        };
        if !Header::is_repeated_by(names, &record) {
            check_width(&record, names, dialect, &mut width).map_err(Fault::line)?;
        }
    }
    Ok(Next::Row)
}

/// Refuses a record with other cells than expected. The first row may differ from the header by
/// delimiters at its end; `width` then keeps its number of cells and its line for the other rows.
fn check_width(
    record: &Record,
    header: &Header,
    dialect: Dialect,
    width: &mut Option<(usize, u64)>,
) -> Result<(), Fault> {
    let (found, named) = (record.cells.len(), header.record());
    let fits =
        found >= header.named_width() && record.cells.iter().skip(named.cells.len()).all(is_blank);
    if fits && width.is_none() {
        *width = Some((found, if found == named.cells.len() { named.line } else { record.line }));
    }
    let (expected, line) = width.filter(|_| fits).unwrap_or((named.cells.len(), named.line));
    if fits && found == expected {
        return Ok(());
    }
    let cells = if found == 1 { "cell" } else { "cells" };
    let mut why = format!("{found} {cells}, expected {expected} as in line {line}; ");
    why += if dialect.is_unquoted {
        "with `dataset_quoting: false`, no cell can have delimiters or line breaks"
    } else {
        "a cell with delimiters, quotation marks or line breaks needs quotation marks around it"
    };
    if dialect.is_comment || dialect.header_cells == 1 {
        why += "; if the file begins with titles or comments, remove them";
    }
    Err(Fault::Record { line: record.line, why })
}

enum Fault {
    /// One record is wrong, and the next can be read.
    Record {
        line: u64,
        why: String,
    },
    /// The reading cannot go on.
    Limit {
        line: u64,
        why: String,
    },
    Io(io::Error),
}

impl Fault {
    fn line(self) -> Option<u64> {
        match self {
            Self::Record { line, .. } | Self::Limit { line, .. } => Some(line),
            Self::Io(_) => None,
        }
    }

    fn into_error(self, path: &Path) -> BasicError {
        match self {
            Self::Record { line, why } | Self::Limit { line, why } => {
                refusal(path, format!("line {line}: {why}"))
            }
            Self::Io(error) => unreadable(path, error),
        }
    }
}

/// Position within a cell.
#[derive(Clone, Copy, PartialEq)]
enum State {
    Start,
    Unquoted,
    Quoted,
    /// After a quotation mark that closes the cell, unless another follows.
    Closed,
}

/// Splits a text into records. Lines end with LF, CRLF or CR.
struct Splitter<'a, R> {
    reader: R,
    dialect: Dialect,
    /// See [`rows`].
    quotes: &'a dyn Fn() -> bool,
    /// Line of the next byte.
    line: u64,
    previous: u8,
    /// `true` if the last record that had a line break ended with CR.
    ends_with_cr: bool,
    /// The current record as it is written, and its cells in it.
    raw: Vec<u8>,
    cells: Vec<Range<usize>>,
}

impl<'a, R: BufRead> Splitter<'a, R> {
    fn new(reader: R, dialect: Dialect, quotes: &'a dyn Fn() -> bool) -> Self {
        let (raw, cells) = Default::default();
        Self { reader, dialect, quotes, line: 1, previous: 0, ends_with_cr: false, raw, cells }
    }

    /// Returns the next record that has a value and is not above the header.
    fn next(&mut self) -> Result<Option<Record>, Fault> {
        loop {
            let line = self.line;
            if !self.scan()? {
                return Ok(None);
            }
            if line < self.dialect.header_line || self.raw.is_empty() {
                continue;
            }
            let cell = |(i, range): (usize, &Range<usize>)| {
                let raw = &self.raw[range.clone()];
                let is_quoted =
                    raw.starts_with(b"\"") && !self.dialect.is_unquoted && (self.quotes)();
                let text = cell_text(raw, is_quoted, self.dialect.delimiter)
                    .map_err(|why| Fault::Record { line, why: format!("cell {} {why}", i + 1) })?;
                // A conversion of line ends also changes those inside cells.
                let converted = self.ends_with_cr && text.contains('\r');
                Ok(Value::String(if converted { text.replace("\r\n", "\n") } else { text }))
            };
            let cells = self.cells.iter().enumerate().map(cell);
            let cells = cells.collect::<Result<Vec<_>, Fault>>()?;
            if !cells.iter().all(is_blank) {
                return Ok(Some(Record { line, cells }));
            }
        }
    }

    /// Reads up to the next line break outside quotation marks. Returns `false` at the end.
    fn scan(&mut self) -> Result<bool, Fault> {
        let (line, Dialect { delimiter, spaced, is_unquoted, .. }) = (self.line, self.dialect);
        let quotes = self.quotes;
        self.raw.clear();
        self.cells.clear();
        // Files that were joined keep their byte-order marks.
        if self.reader.fill_buf().map_err(Fault::Io)?.starts_with(decode::MARK) {
            self.reader.consume(decode::MARK.len());
        }
        let (mut state, mut start, mut ended) = (State::Start, 0, false);
        while !ended {
            let buffer = self.reader.fill_buf().map_err(Fault::Io)?;
            if buffer.is_empty() {
                break;
            }
            let mut used = 0;
            for &byte in buffer {
                used += 1;
                let previous = std::mem::replace(&mut self.previous, byte);
                let completes_crlf = byte == b'\n' && previous == b'\r';
                let is_break = byte == b'\n' || byte == b'\r';
                self.line += u64::from(is_break && !completes_crlf);
                state = match (state, byte) {
                    (State::Quoted, b'"') => State::Closed,
                    (State::Quoted, _) | (State::Closed, b'"') => State::Quoted,
                    (State::Start, b'"') if !is_unquoted && quotes() => State::Quoted,
                    _ if completes_crlf => {
                        ended = true;
                        break;
                    }
                    _ if is_break => {
                        (ended, self.ends_with_cr) = (true, byte == b'\r');
                        break;
                    }
                    _ if byte == delimiter => {
                        self.cells.push(start..self.raw.len());
                        start = self.raw.len() + 1;
                        State::Start
                    }
                    (State::Start, b' ') if spaced && previous == delimiter => continue,
                    _ => State::Unquoted,
                };
                self.raw.push(byte);
            }
            self.reader.consume(used);
            if self.raw.len() as u64 > ROW_BYTES_MAX {
                let limit = ROW_BYTES_MAX >> 20;
                let why = format!("longer than {limit} MiB; is a quotation mark left open?");
                return Err(Fault::Limit { line, why });
            }
            if self.cells.len() >= COLUMNS_MAX {
                return Err(Fault::Limit { line, why: format!("more than {COLUMNS_MAX} cells") });
            }
        }
        self.cells.push(start..self.raw.len());
        Ok(ended || !self.raw.is_empty())
    }
}

/// Returns the text of a cell without the quotation marks of CSV.
fn cell_text(raw: &[u8], is_quoted: bool, delimiter: u8) -> Result<String, String> {
    let raw = std::str::from_utf8(raw).map_err(|_| format!("is not UTF-8; {ADVICE}"))?;
    if raw.contains('\0') {
        return Err("has a NUL byte; the file is damaged".into());
    }
    if !is_quoted {
        return Ok(raw.to_owned());
    }
    let fault = |what: &str| {
        format!(
            "opens a quotation mark{what}; close it, and write a mark within a cell twice; \
             {NO_QUOTING}"
        )
    };
    let mut rest = &raw[1..];
    let mut text = String::with_capacity(rest.len());
    loop {
        let (part, after) = rest.split_once('"').ok_or_else(|| fault(" that is never closed"))?;
        text.push_str(part);
        match after.strip_prefix('"') {
            Some(after) => {
                text.push('"');
                rest = after;
            }
            None if after.trim_start().is_empty() => return Ok(text),
            // A sentence that begins with a quotation, in a file that quotes no cells.
            None if !raw.ends_with('"') && !text.contains(['\n', '\r', delimiter.into()]) => {
                return Ok(raw.to_owned());
            }
            None => return Err(fault(", and the next one does not end the cell")),
        }
    }
}
