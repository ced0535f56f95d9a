//! JSON and JSONL files: an array of objects, or one object per line.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use serde::de::{DeserializeSeed, Deserializer, Error as _, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::lines::{self, Lines};
use super::spellings::Spellings;
use super::{FileRow, HEAD_BYTES, Next, PLACE_KEY, ROW_BYTES_MAX, Take, peek, refusal, unreadable};
use crate::values::abbreviate;
use crate::{BasicError, Result};

/// Returns whether a text begins as rows in JSON do, and not as prose in brackets.
pub(super) fn begins(head: &[u8]) -> bool {
    let mut signs = head.iter().filter(|byte| !byte.is_ascii_whitespace());
    matches!((signs.next(), signs.next()), (Some(b'{'), Some(b'"')) | (Some(b'['), Some(b'{')))
}

/// With `keeps_spellings`, each row has its [`Spellings`] attached.
pub(super) fn rows(
    path: &Path,
    mut reader: impl BufRead,
    mut lines: Lines,
    keeps_spellings: bool,
    take: &mut Take<'_>,
) -> Result<Next> {
    // Blank lines before the first row are counted, so that later lines keep their numbers.
    let first = loop {
        match peek(&mut reader, path)?.first().copied() {
            Some(c) if c.is_ascii_whitespace() => {
                lines.first += u64::from(c == lines.end);
                reader.consume(1);
            }
            other => break other,
        }
    };
    match first {
        None => Err(refusal(path, "the file contains only white space, expected rows of JSON")),
        Some(b'[') => array(path, reader, lines.first, keeps_spellings, take),
        Some(b'{') => {
            let parse = |line: &str, into: &mut FileRow| -> Result<(), String> {
                row(line, into)?;
                if keeps_spellings {
                    Spellings::of(line).attach(&mut into.columns);
                }
                Ok(())
            };
            lines::rows(path, reader, lines, "is it one JSON object per line?", parse, take)
        }
        Some(_) => Err(refusal(
            path,
            format!(
                "line {} begins with no `{{` or `[`; expected one JSON object per line, an \
                 array of objects, or a file that is named .csv, .tsv, .txt or .md",
                lines.first
            ),
        )),
    }
}

/// Parses one line into `row`.
fn row(line: &str, row: &mut FileRow) -> Result<(), String> {
    let value = serde_json::from_str(line.trim_end())
        .map_err(|e| format!("column {}: {}{}", e.column(), reason(&e), advice(line, &e)))?;
    row.columns = object(value)?;
    row.columns.shift_remove(super::NAMES_KEY);
    if let Some(Value::String(place)) = row.columns.shift_remove(PLACE_KEY) {
        row.place = place;
    }
    Ok(())
}

/// Names the usual cause of an error in a line.
fn advice(line: &str, error: &serde_json::Error) -> &'static str {
    let rest = line.get(error.column().saturating_sub(1)..).unwrap_or_default();
    let begins = |words: &[&str]| words.iter().any(|word| rest.starts_with(word));
    if error.is_eof() && line.ends_with('\n') {
        "; expected a whole JSON object on every line, or an array; if one object holds the rows, \
         save them as an array, in one file for each split"
    } else if error.is_eof() {
        "; the last line is cut off, is the file complete?"
    } else if begins(&["'", "None", "True", "False"]) {
        "; this is Python's notation, write the rows with `json.dumps`"
    } else if begins(&["NaN", "Infinity"]) {
        "; JSON has no NaN or Infinity, write null"
    } else if rest.trim() == "," {
        "; no comma follows the object of a line"
    } else if reason(error).contains("hex escape") {
        "; the text has half a character, such as an emoji that was cut"
    } else {
        ""
    }
}

/// Parses a value of the type JSON in a column store. Writers do not check it, so other text stays.
pub(super) fn stored(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

fn object(value: Value) -> Result<Map<String, Value>, String> {
    match value {
        Value::Object(columns) => Ok(columns),
        list @ Value::Array(_) => Err(format!(
            "found {}, expected a JSON object; give each value a column name, or write a \
             conversation as `messages`, a list of objects with `role` and `content`",
            abbreviate(&list)
        )),
        other => Err(format!("found {}, expected a JSON object", abbreviate(&other))),
    }
}

/// Returns the message of serde_json without its ` at line 1 column 7`.
fn reason(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason) {
        "recursion limit exceeded" => "128 or more levels of lists and objects".into(),
        reason => reason.to_owned(),
    }
}

fn array(
    path: &Path,
    reader: impl Read,
    first_line: u64,
    keeps_spellings: bool,
    take: &mut Take<'_>,
) -> Result<Next> {
    let left = Cell::new(ROW_BYTES_MAX);
    let metered = BufReader::with_capacity(HEAD_BYTES, Metered { inner: reader, left: &left });
    let text = RefCell::default();
    let mut outcome = Outcome { rows: 0, stopped: None };
    let elements = Elements { path, take, left: &left, text: &text, outcome: &mut outcome };
    let parsed = if keeps_spellings {
        elements.parse(Copied { inner: metered, copy: &text })
    } else {
        elements.parse(metered)
    };
    match (outcome.stopped, parsed) {
        (Some(stopped), _) => stopped,
        (None, Ok(())) => Ok(Next::Row),
        (None, Err(e)) if e.io_error_kind() == Some(std::io::ErrorKind::FileTooLarge) => {
            let limit = ROW_BYTES_MAX >> 20;
            Err(refusal(path, format!("row {}: longer than {limit} MiB", outcome.rows + 1)))
        }
        (None, Err(e)) if e.is_io() => Err(unreadable(path, e.into())),
        (None, Err(e)) => Err(BasicError::input(format!(
            "{}: row {} (line {} column {}): {}{}",
            path.display(),
            outcome.rows + 1,
            e.line() as u64 + first_line - 1,
            e.column(),
            reason(&e),
            if e.is_eof() {
                "; the array is cut off, is the file complete?"
            } else if reason(&e) == "trailing characters" {
                "; if each line is an array, make it an object with named columns, such as \
                 `prompt`, `chosen` and `rejected`"
            } else {
                ""
            },
        ))),
    }
}

/// A reader that fails with `FileTooLarge` when no byte is `left`.
struct Metered<'a, R> {
    inner: R,
    left: &'a Cell<u64>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let count = self.inner.read(into)?;
        let left = self.left.get().checked_sub(count as u64);
        self.left.set(left.ok_or(std::io::ErrorKind::FileTooLarge)?);
        Ok(count)
    }
}

/// A reader that adds the bytes that pass it to `copy`.
struct Copied<'a, R> {
    inner: R,
    copy: &'a RefCell<Vec<u8>>,
}

impl<R: Read> Read for Copied<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let count = self.inner.read(into)?;
        self.copy.borrow_mut().extend_from_slice(&into[..count]);
        Ok(count)
    }
}

struct Outcome {
    rows: u64,
    /// Result of the caller if it ended the reading.
    stopped: Option<Result<Next>>,
}

/// An array whose elements are passed on as they are parsed.
struct Elements<'a, 't> {
    path: &'a Path,
    take: &'a mut Take<'t>,
    left: &'a Cell<u64>,
    /// Text since the last element, if spellings are kept.
    text: &'a RefCell<Vec<u8>>,
    outcome: &'a mut Outcome,
}

impl Elements<'_, '_> {
    fn parse(self, reader: impl Read) -> serde_json::Result<()> {
        let mut json = serde_json::Deserializer::from_reader(reader);
        self.deserialize(&mut json).and_then(|()| json.end())
    }
}

impl<'de> DeserializeSeed<'de> for Elements<'_, '_> {
    type Value = ();
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Elements<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array of objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(value) = elements.next_element::<Value>()? {
            self.left.set(ROW_BYTES_MAX);
            let place = format!("{}: row {}", self.path.display(), self.outcome.rows + 1);
            let text = self.text.take();
            let row = match object(value) {
                Ok(mut columns) => {
                    Spellings::of(&String::from_utf8_lossy(&text)).attach(&mut columns);
                    Ok(FileRow { place, columns })
                }
                Err(why) => Err(BasicError::input(format!("{place}: {why}"))),
            };
            match (self.take)(row) {
                Ok(Next::Row) => self.outcome.rows += 1,
                end => {
                    self.outcome.stopped = Some(end);
                    return Err(A::Error::custom("stopped"));
                }
            }
        }
        Ok(())
    }
}
