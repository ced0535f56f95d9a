//! Data files, read row by row, for training, evaluation and checks alike. Every error names the
//! file and the line.
//!
//! ```text
//!   file ─▶ decompress ─▶ decode ─▶ JSON array │ JSON lines │ plain text ─▶ FileRow
//!                                   CSV ─▶ table ─────────────────────────▶
//!                                   COCO's captions ──────────────────────▶
//!        ─▶ workbook ────────────────────▶ table ─────────────────────────▶
//!        ─▶ Parquet │ Arrow ──────────────────────────────────────────────▶
//! ```
//!
//! The first bytes of a file determine its format. Only CSV and plain text are recognised by the
//! file name. Cells of tables stay text; `format` decides which of them are lists. A reader with
//! [`options::FileOptions`] replaces the images of each row by content references.

mod arrow;
pub(crate) mod budget;
mod charset;
pub(crate) mod coco;
mod csv;
mod decode;
pub(crate) mod decompress;
pub(crate) mod features;
pub(crate) mod image_cells;
pub mod image_columns;
pub(crate) mod image_keys;
mod json;
mod lines;
pub mod options;
mod parquet;
mod quoting;
pub mod running_text;
pub mod spellings;
mod stored;
mod survey;
pub(crate) mod table;
pub mod trained_text;
pub(crate) mod workbook;

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Cursor, ErrorKind, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use encoding_rs::Encoding;
use fleetune_spec::input_names::{extension_of_rows, may_name_plain_text};
use fleetune_spec::recipe::sample_by::SampleBy;
use serde_json::{Map, Value};

use self::charset::Choice;
use self::coco::Coco;
use self::image_cells::ImageReader;
use self::image_columns::ImageColumns;
use self::lines::Lines;
use self::quoting::Finding;
use self::running_text::{PlainText, TextFiles};
use self::spellings::Spellings;
use crate::file::refusal;
use crate::stored::RowRules;
use crate::values::is_blank;
use crate::values::unsupported;
use crate::{BasicError, Result, file};

/// Maximum size of the text of a row. A parsed row can need a hundred times the memory of its text.
pub const ROW_BYTES_MAX: u64 = 16 << 20;
/// Size of buffers, and of the beginning of a text from which its format is recognised.
pub const HEAD_BYTES: usize = 1 << 16;

/// Reserved key of a row in JSON Lines. Its text replaces the row's place in messages, so that a
/// copied row still names the file that it came from.
pub const PLACE_KEY: &str = "__place__";
/// Reserved first key of a file of JSON Lines, by which a slice keeps its source's names of classes.
const NAMES_KEY: &str = "__class_names__";

/// One row of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRow {
    /// Location for messages, such as `rows.csv: line 3`.
    pub place: String,
    /// Values by the names of their columns.
    pub columns: Map<String, Value>,
}

impl FileRow {
    /// Returns the row as a line of JSON that keeps its place.
    pub(crate) fn into_json_line(mut self, spellings: &Spellings) -> String {
        self.columns.insert(PLACE_KEY.into(), self.place.into());
        spellings.line(&self.columns)
    }
}

/// Decision of the caller after a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Read the next row.
    Row,
    /// End the reading.
    Stop,
}

/// Receiver of rows, and of the errors of single rows after which the reading can go on.
pub(crate) type Take<'a> = dyn FnMut(Result<FileRow>) -> Result<Next> + 'a;

/// Passes each row of a file to `take`, and returns [`Next::Stop`] if `take` ended the reading.
/// Rows without any value are skipped. A row that is written as a line of JSON and read again
/// trains as the original does.
///
/// # Errors
/// Those of `take`, and the first place where the file cannot be read.
pub fn for_each_row(path: &Path, take: impl FnMut(FileRow) -> Result<Next>) -> Result<Next> {
    RowFiles::default().for_each_row(path, take)
}

/// Reader of files whose encoding may be named. It collects notes about them.
#[derive(Debug, Default)]
pub struct RowFiles {
    pub(crate) named: Option<&'static Encoding>,
    /// See [`options::FileOptions::guesses_encoding`].
    pub(crate) guesses_encoding: bool,
    /// See [`options::FileOptions::marked_splits`].
    pub(crate) marked_splits: options::MarkedSplits,
    /// Whether quotation marks enclose the cells of tables. `None` detects it.
    quoting: Option<bool>,
    /// See [`options::FileOptions::keeps_joined_rows`].
    keeps_joined_rows: bool,
    /// Part of a file of plain text that is a row. `None` also looks for a table and for JSON.
    sample_by: Option<SampleBy>,
    /// Present once a file was read as plain text.
    plain_text: Option<PlainText>,
    text_files: TextFiles,
    /// Whether rows of JSON have their [`Spellings`] attached.
    keeps_spellings: bool,
    notes: Vec<String>,
    /// Columns with bytes that are no text. Each gets one warning, however many shards have it.
    binary_columns: BTreeSet<String>,
    /// Columns whose images become content references. `None` leaves all cells as they are written.
    pub(crate) images: Option<ImageColumns>,
    /// Value of the key `image_folder`.
    pub(crate) image_folder: Option<String>,
    /// Number of the first rows of the next file that are only counted, so no image is opened for them.
    pub(crate) unopened_rows: u64,
}

impl RowFiles {
    /// Returns a reader that applies `encoding` to text files that are not UTF-8 or UTF-16.
    ///
    /// # Errors
    /// If no supported encoding has that name.
    pub fn new(encoding: Option<&str>) -> Result<Self> {
        Ok(Self { named: encoding.map(charset::named).transpose()?, ..Self::default() })
    }

    /// Reads a file like [`for_each_row`].
    ///
    /// # Errors
    /// As [`for_each_row`].
    pub fn for_each_row(
        &mut self,
        path: &Path,
        mut take: impl FnMut(FileRow) -> Result<Next>,
    ) -> Result<Next> {
        read(self, path, RowRules::Current, &mut |row| take(row?))
    }

    /// Reads a file like [`for_each_row`], for a caller that writes the rows again.
    pub(crate) fn for_each_spelled_row(
        &mut self,
        path: &Path,
        mut take: impl FnMut(FileRow, Spellings) -> Result<Next>,
    ) -> Result<Next> {
        self.keeps_spellings = true;
        let next = self.for_each_row(path, |mut row| {
            let spellings = Spellings::detach(&mut row.columns);
            take(row, spellings)
        });
        self.keeps_spellings = false;
        next
    }

    /// Returns the notes for the user.
    #[must_use]
    pub fn into_notes(self) -> Vec<String> {
        self.notes
    }

    /// Returns the encoding of a file that is not ASCII and has no byte-order mark.
    fn choose(&mut self, path: &Path) -> Result<&'static Encoding> {
        let guesses = self.guesses_encoding && self.named.is_none();
        let guessed = if guesses { stored::encoding::guess(path)? } else { None };
        let Choice { encoding, note } =
            guessed.map_or_else(|| charset::choose(path, self.named), Ok)?;
        if let Some(note) = note {
            self.note(format!("{}: {note}", path.display()));
        }
        Ok(encoding)
    }

    /// Returns a reader that decodes text as this one does, and has no other option.
    pub(crate) fn with_same_encoding(&self) -> Self {
        Self { named: self.named, guesses_encoding: self.guesses_encoding, ..Self::default() }
    }

    /// Returns a reader that finds the same rows and cells as this one, and opens no image.
    pub(crate) fn with_same_rows(&self) -> Self {
        let Self { quoting, keeps_joined_rows, sample_by, .. } = *self;
        Self { quoting, keeps_joined_rows, sample_by, ..self.with_same_encoding() }
    }

    pub(crate) fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

/// Opens a text file once more, and returns its decompressed bytes.
fn unpack(path: &Path) -> Result<impl BufRead> {
    let packed = BufReader::with_capacity(HEAD_BYTES, file::open(path)?.0);
    Ok(BufReader::with_capacity(HEAD_BYTES, decompress::reader(packed, path)?))
}

/// Opens a text file once more, and returns its text in UTF-8 as `files` decodes it.
fn reopen(path: &Path, files: &RowFiles) -> Result<impl BufRead> {
    let (unpacked, named) = (unpack(path)?, files.named);
    let mut files = files.with_same_encoding();
    let choose = move || files.choose(path).map_err(std::io::Error::other);
    let decoded = decode::utf8(unpacked, named, choose).map_err(|e| unreadable(path, e))?;
    Ok(BufReader::with_capacity(HEAD_BYTES, decoded))
}

/// Reads a file like [`for_each_row`], by `rules`.
pub(crate) fn read(
    files: &mut RowFiles,
    path: &Path,
    rules: RowRules,
    take: &mut Take<'_>,
) -> Result<Next> {
    let unopened = std::mem::take(&mut files.unopened_rows);
    let columns = if rules.settings().reads_images { files.images.clone() } else { None };
    let images = columns
        .map(|columns| ImageReader::new(columns, path, files.image_folder.as_deref(), unopened));
    let images = images.as_ref();
    let take = &mut |row: Result<FileRow>| match (row, images) {
        (Ok(row), _) if rules.settings().skips_blank_rows && row.columns.values().all(is_blank) => {
            Ok(Next::Row)
        }
        (Ok(mut row), Some(images)) => {
            images.resolve(&mut row.columns);
            take(Ok(row))
        }
        (row, _) => take(row),
    };
    let (file, bytes) = file::open(path)?;
    let mut packed = BufReader::with_capacity(HEAD_BYTES, file);
    let next = match peek(&mut packed, path)? {
        [] => {
            return Err(refusal(path, "the file is empty, expected rows of JSON, CSV or Parquet"));
        }
        [b'P', b'A', b'R', b'1', ..] => {
            parquet::rows(files, path, packed.into_inner(), bytes, rules, images, take)?
        }
        [b'P', b'K', 3, 4, ..] => return workbook::rows(files, path, packed, bytes, take),
        head if arrow::begins(head) => arrow::rows(path, packed, bytes, images, take)?,
        _ => return text_rows(files, path, decompress::reader(packed, path)?, rules, images, take),
    };
    if let Some(warning) = features::metadata_warning(path)? {
        files.note(warning.to_string());
    }
    Ok(next)
}

fn text_rows(
    files: &mut RowFiles,
    path: &Path,
    unpacked: impl Read,
    rules: RowRules,
    images: Option<&ImageReader<'_>>,
    take: &mut Take<'_>,
) -> Result<Next> {
    let mut unpacked = BufReader::with_capacity(HEAD_BYTES, unpacked);
    if let Some(why) = why_no_text(peek(&mut unpacked, path)?) {
        return Err(refusal(path, why));
    }
    let RowFiles { named, quoting, sample_by, keeps_spellings, keeps_joined_rows, .. } = *files;
    let decoding = files.with_same_encoding();
    let is_unquoted = quoting == Some(false);
    let detects_quoting = quoting.is_none() && rules.settings().detects_quoting;
    let choose = || files.choose(path).map_err(std::io::Error::other);
    let mut decoded = decode::utf8(unpacked, named, choose).map_err(|e| unreadable(path, e))?;
    let mut head = Vec::new();
    let read = decoded.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head);
    read.map_err(|e| unreadable(path, e))?;
    if rules.settings().reads_images
        && extension(path) == "json"
        && Coco::may_begin(&head)
        && let Some(coco) = Coco::parse(path, &head, reopen(path, &decoding)?)?
    {
        return coco.rows(path, images.map(|it| it.base.as_path()), take);
    }
    let reader = BufReader::with_capacity(HEAD_BYTES, Cursor::new(&head).chain(decoded));
    let (mut header, mut doubt, mut is_plain_text) = (None, None, false);
    let finding: OnceCell<Option<Finding>> = OnceCell::new();
    let mut table = |reader, dialect: csv::Dialect| {
        header = dialect.header_notice(path);
        let quotes = || {
            let find = || Finding::of(|| reopen(path, &decoding), dialect);
            let ends_quoting = |it: Finding| it.ends_quoting(keeps_joined_rows);
            !(detects_quoting && finding.get_or_init(find).is_some_and(ends_quoting))
        };
        csv::rows(path, reader, dialect, &quotes, &mut |row| {
            doubt = doubt.take().or_else(|| dialect.doubtful_number(row.as_ref().ok()?));
            take(row)
        })
    };
    let mut text = |reader, take: &mut Take<'_>| {
        is_plain_text = true;
        match sample_by.unwrap_or(SampleBy::Line) {
            SampleBy::Line => lines::plain_text(path, reader, Lines::of(&head), take),
            unit => running_text::rows(path, reader, Lines::of(&head), unit, take),
        }
    };
    let next = match extension(path).as_str() {
        name @ ("csv" | "tsv") => {
            let delimiter = if name == "csv" { b',' } else { b'\t' };
            if rules.settings().detects_dialect {
                table(reader, csv::Dialect::of(&head, delimiter, is_unquoted))
            } else {
                stored::csv::rows(path, reader, delimiter, take)
            }
        }
        "txt" if sample_by.is_some() => text(reader, take),
        "md" if !json::begins(&head) => text(reader, take),
        "txt" if !json::begins(&head) => match csv::Dialect::of(&head, b'\t', is_unquoted) {
            // Excel saves tables as `.txt` too.
            dialect if dialect.is_table() => table(reader, dialect),
            _ => text(reader, take),
        },
        _ => json::rows(path, reader, Lines::of(&head), keeps_spellings, take),
    };
    let plain_text = is_plain_text.then(|| files.text_files.add(path, &head, sample_by));
    files.plain_text = PlainText::of_both(files.plain_text.take(), plain_text);
    let finding = finding.into_inner().flatten();
    let of_quoting = finding.map(|it| it.notice(path, keeps_joined_rows));
    for notice in [header, of_quoting, doubt].into_iter().flatten() {
        files.note(notice.to_string());
    }
    next
}

/// Returns what a file is, if its first bytes show that it is no text with rows.
fn why_no_text(head: &[u8]) -> Option<&'static str> {
    Some(match head {
        [] => "the decompressed file is empty, expected rows",
        [b'B', b'Z', b'h', b'1'..=b'9', ..] | [0xFD, b'7', b'z', b'X', b'Z', ..] => {
            "the file has an unsupported compression format; decompress it, or use gzip or zstd"
        }
        [0x1F, 0x8B, ..] | [0x28, 0xB5, 0x2F, 0xFD, ..] | [b'P', b'K', 3, 4, ..] => {
            "the file is compressed twice; decompress it once"
        }
        [b'P', b'A', b'R', b'1', ..] => {
            "a compressed Parquet file; decompress it, because Parquet compresses its own columns"
        }
        [0xD0, 0xCF, 0x11, 0xE0, ..] => {
            "an Excel workbook in the old format or with a password; save it as .xlsx without a \
             password, or as CSV"
        }
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => "the file is UTF-32; save it as UTF-8",
        _ if arrow::begins(head) => "a compressed Arrow file; decompress it",
        _ if head.starts_with(crate::file::LFS_POINTER) => {
            "a pointer of Git LFS instead of the data; run `git lfs pull`"
        }
        _ => return None,
    })
}

/// Returns whether a file can be plain text by its name.
pub(crate) fn may_be_plain_text(path: &Path) -> bool {
    may_name_plain_text(&path.file_name().unwrap_or_default().to_string_lossy())
}

/// Returns the extension of a file name in lower case, before any `.gz` or `.zst`.
fn extension(path: &Path) -> String {
    extension_of_rows(&path.file_name().unwrap_or_default().to_string_lossy())
}

/// Returns the error of a row.
pub(crate) fn at(place: &str, why: impl std::fmt::Display) -> BasicError {
    BasicError::input(format!("{place}: {why}"))
}

/// Estimates the memory of a value.
pub(crate) fn bytes_of(value: &Value) -> usize {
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

/// Converts a panic of a decoder to an error. Decoders do not check all numbers in a file.
fn catch_panic<T, E: ToString>(read: impl FnOnce() -> Result<T, E>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(read)) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err("the file is damaged".into()),
    }
}

/// Returns the next bytes of the file without consuming them.
fn peek<'r>(reader: &'r mut impl BufRead, path: &Path) -> Result<&'r [u8]> {
    reader.fill_buf().map_err(|e| unreadable(path, e))
}

/// Converts an error of reading, decompressing or decoding a file.
fn unreadable(path: &Path, error: std::io::Error) -> BasicError {
    match error.kind() {
        _ if decode::is_malformed(&error) => refusal(path, error),
        ErrorKind::UnexpectedEof => {
            refusal(path, "the compressed data is truncated; is the file complete?")
        }
        ErrorKind::InvalidInput | ErrorKind::InvalidData => {
            refusal(path, format!("the compressed data is damaged: {error}"))
        }
        ErrorKind::QuotaExceeded => refusal(path, error),
        _ => BasicError::io(path, error),
    }
}
