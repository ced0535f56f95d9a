//! Data files, read row by row. No file is held in memory as a whole, and every error names the
//! file and the line.
//!
//! ```text
//!   file ─▶ unpack (gzip, zstd) ─▶ JSON array │ JSON lines │ CSV ─▶ FileRow
//!        ────────────────────────▶ Parquet ────────────────────▶
//! ```
//!
//! The first bytes of a file determine its format. Only CSV is recognised by its file name.

mod csv;
mod decompress;
mod json;
mod parquet;

use std::cell::Cell;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::rc::Rc;

use serde_json::{Map, Value};

use super::file;
use crate::{BasicError, Result};

/// Maximum size of a line or of an array element. A parsed row can need a hundred times the memory
/// of its text.
const ROW_BYTES_MAX: u64 = 16 << 20;

/// One row and its location, such as `rows.jsonl: line 3`.
pub(super) struct FileRow {
    pub(super) place: String,
    pub(super) columns: Map<String, Value>,
}

/// Decision of the caller after a row: read the next one or stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Row,
    Stop,
}

/// Estimates the memory of a value.
pub(super) fn bytes_of(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(bytes_of).sum(),
            Value::Object(object) => {
                object.iter().map(|(key, value)| key.len() + bytes_of(value)).sum()
            }
            _ => 0,
        }
}

/// Passes every row of a file to `take`, until it returns [`Next::Stop`].
pub(super) fn for_each(path: &Path, mut take: impl FnMut(FileRow) -> Result<Next>) -> Result<Next> {
    let refuse = |why: &str| Err(BasicError::input(format!("{}: {why}", path.display())));
    let (file, bytes) = file::open(path)?;
    let mut packed = BufReader::with_capacity(1 << 16, file);
    if peek(&mut packed, path)?.starts_with(b"PAR1") {
        return parquet::rows(path, packed.into_inner(), &mut take);
    }
    let mut reader = BufReader::with_capacity(1 << 16, decompress::reader(packed, path)?);
    match peek(&mut reader, path)? {
        [] if bytes == 0 => {
            return refuse("the file is empty, expected rows of JSON, CSV or Parquet");
        }
        [] => return refuse("the decompressed file is empty, expected rows"),
        [b'P', b'K', 3, 4, ..] | [b'B', b'Z', b'h', ..] | [0xFD, b'7', b'z', b'X', b'Z', ..] => {
            return refuse(
                "the file has an unsupported compression format; decompress it, or use gzip or zstd",
            );
        }
        [0x1F, 0x8B, ..] | [0x28, 0xB5, 0x2F, 0xFD, ..] => {
            return refuse("the file is compressed twice; decompress it once");
        }
        [b'P', b'A', b'R', b'1', ..] => {
            return refuse(
                "a compressed Parquet file; decompress it, because Parquet compresses its own columns",
            );
        }
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => {
            return refuse("the file is UTF-16; save it as UTF-8");
        }
        [0xEF, 0xBB, 0xBF, ..] => reader.consume(3),
        _ => {}
    }
    if let Some(delimiter) = csv::delimiter(path) {
        return csv::rows(path, reader, delimiter, &mut take);
    }
    // Blank lines before the first row are counted, so that later lines keep their numbers.
    let mut line = 1;
    let first = loop {
        match peek(&mut reader, path)?.first().copied() {
            Some(c) if c.is_ascii_whitespace() => {
                line += u64::from(c == b'\n');
                reader.consume(1);
            }
            other => break other,
        }
    };
    match first {
        None => refuse("the file contains only white space, expected rows of JSON"),
        Some(b'[') => json::array(path, reader, &mut take),
        Some(b'{') => json::lines(path, reader, line, &mut take),
        Some(_) => Err(BasicError::input(format!(
            "{}: line {line} begins with no `{{` or `[`; expected one JSON object per line, an array of objects, or a \
             file that is named .csv or .tsv",
            path.display()
        ))),
    }
}

/// Returns the next bytes of the file without consuming them.
fn peek<'r>(reader: &'r mut impl BufRead, path: &Path) -> Result<&'r [u8]> {
    reader.fill_buf().map_err(|e| unreadable(path, e))
}

/// Converts an error of reading or decompressing a file.
fn unreadable(path: &Path, error: std::io::Error) -> BasicError {
    match error.kind() {
        std::io::ErrorKind::UnexpectedEof => BasicError::input(format!(
            "{}: the compressed data is truncated; is the file complete?",
            path.display()
        )),
        std::io::ErrorKind::InvalidInput | std::io::ErrorKind::InvalidData => BasicError::input(
            format!("{}: the compressed data is damaged: {error}", path.display()),
        ),
        std::io::ErrorKind::QuotaExceeded => {
            BasicError::input(format!("{}: {error}", path.display()))
        }
        _ => BasicError::io(path, error),
    }
}

/// A reader with a byte limit for each row. The limit is reset at each row.
struct RowLimitReader<R> {
    inner: R,
    left: Rc<Cell<u64>>,
}

impl<R: Read> Read for RowLimitReader<R> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let count = self.inner.read(into)?;
        match self.left.get().checked_sub(count as u64) {
            Some(left) => self.left.set(left),
            None => return Err(std::io::ErrorKind::FileTooLarge.into()),
        }
        Ok(count)
    }
}

/// Returns a reader that fails with `FileTooLarge` if a row is too long, and the counter of its
/// remaining bytes.
fn limit_rows<R: Read>(inner: R) -> (BufReader<RowLimitReader<R>>, Rc<Cell<u64>>) {
    let left = Rc::new(Cell::new(ROW_BYTES_MAX));
    (BufReader::with_capacity(1 << 16, RowLimitReader { inner, left: left.clone() }), left)
}
