//! CSV files: recognition of the dialect, and records with their line numbers.
//!
//! The `csv` crate accepts every input by design, so that an open quotation mark swallows the rows
//! after it. The splitter here refuses what RFC 4180 leaves without a meaning.

use std::io::{self, BufRead};
use std::ops::Range;
use std::path::Path;

use fleetune_spec::Notice;
use serde_json::Value;

use super::charset::ADVICE;
use super::table::{COLUMNS_MAX, HEAD_RECORDS, Header, Record, header_index};
use super::{FileRow, Next, ROW_BYTES_MAX, Take, decode, refusal, unreadable};
use crate::values::is_blank;
use crate::{BasicError, Result};

const DELIMITERS: [u8; 4] = *b",;\t|";

/// The way in which a file writes its table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Dialect {
    delimiter: u8,
    /// `true` if a space follows each delimiter.
    spaced: bool,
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
    pub(super) fn of(head: &[u8], usual: u8) -> Self {
        // Excel's line `sep=;` names the delimiter.
        if let [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] = head {
            return Self::with(head, *delimiter, 2);
        }
        let all = DELIMITERS.into_iter().rev().chain([usual]).map(|one| Self::with(head, one, 1));
        all.max_by_key(|dialect| (dialect.known_names, dialect.header_cells)).unwrap_or_default()
    }

    fn with(head: &[u8], delimiter: u8, first_line: u64) -> Self {
        let plain = Self { delimiter, header_line: first_line, ..Self::default() };
        let mut splitter = Splitter::new(head, plain);
        let records = std::iter::from_fn(|| splitter.next().ok().flatten());
        let records: Vec<Record> = records.take(HEAD_RECORDS).collect();
        let Some(header) = records.get(header_index(&records)) else { return plain };
        let mut later_names = header.cells.iter().skip(1).filter_map(Value::as_str);
        Self {
            delimiter,
            spaced: header.cells.len() > 1 && later_names.all(|name| name.starts_with(' ')),
            header_line: header.line,
            header_cells: header.cells.len(),
            known_names: header.known_names(),
            is_regular: header.filled() >= 2
                && records.len() >= 2
                && records.iter().all(|record| record.cells.len() == header.cells.len()),
        }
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
        self.known_names >= 2 || (self.delimiter == b'\t' && self.is_regular)
    }
}

pub(super) fn rows(
    path: &Path,
    reader: impl BufRead,
    dialect: Dialect,
    take: &mut Take<'_>,
) -> Result<Next> {
    let name = path.display().to_string();
    let mut splitter = Splitter::new(reader, dialect);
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
            Ok(Some(record)) => check_width(&record, &header, &mut width).map(|()| record),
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

/// Refuses a record with other cells than expected. The first row may differ from the header by
/// delimiters at its end; `width` then keeps its number of cells and its line for the other rows.
fn check_width(
    record: &Record,
    header: &Header,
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
    let why = format!(
        "{found} cells, expected {expected} as in line {line}; a cell with delimiters, quotation \
         marks or line breaks needs quotation marks around it"
    );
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
struct Splitter<R> {
    reader: R,
    dialect: Dialect,
    /// Line of the next byte.
    line: u64,
    previous: u8,
    /// `true` if the last record that had a line break ended with CR.
    ends_with_cr: bool,
    /// The current record as it is written, and its cells in it.
    raw: Vec<u8>,
    cells: Vec<Range<usize>>,
}

impl<R: BufRead> Splitter<R> {
    fn new(reader: R, dialect: Dialect) -> Self {
        let (raw, cells) = Default::default();
        Self { reader, dialect, line: 1, previous: 0, ends_with_cr: false, raw, cells }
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
                let text = cell_text(&self.raw[range.clone()], self.dialect.delimiter)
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
        let (line, Dialect { delimiter, spaced, .. }) = (self.line, self.dialect);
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
                    (State::Quoted, _) | (State::Start | State::Closed, b'"') => State::Quoted,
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
fn cell_text(raw: &[u8], delimiter: u8) -> Result<String, String> {
    let raw = std::str::from_utf8(raw).map_err(|_| format!("is not UTF-8; {ADVICE}"))?;
    if raw.contains('\0') {
        return Err("has a NUL byte; the file is damaged".into());
    }
    let Some(mut rest) = raw.strip_prefix('"') else { return Ok(raw.to_owned()) };
    let mut text = String::with_capacity(rest.len());
    loop {
        let (part, after) = rest.split_once('"').ok_or(
            "opens a quotation mark that is never closed; close it, and write a mark within a cell \
             twice",
        )?;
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
            None => {
                return Err(
                    "opens a quotation mark, and the next one does not end the cell; close \
                            it, and write a mark within a cell twice"
                        .into(),
                );
            }
        }
    }
}
