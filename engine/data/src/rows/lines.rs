//! Files with one row in each line, and plain text as the simplest of them.

use std::io::{BufRead, Read};
use std::path::Path;

use fleetune_spec::limits::IMAGE_BYTES_MAX;
use serde_json::Map;

use super::charset::ADVICE;
use super::image_cells::DATA_URL;
use super::{FileRow, Next, ROW_BYTES_MAX, Take, decode, refusal, unreadable};
use crate::{BasicError, Result};

/// How the lines of a file are told apart and counted.
#[derive(Clone, Copy)]
pub(super) struct Lines {
    /// Last byte of a line.
    pub(super) end: u8,
    /// Number of the next line.
    pub(super) first: u64,
}

impl Lines {
    /// Lines end with LF, unless the beginning of the file has only CR.
    pub(super) fn of(head: &[u8]) -> Self {
        let only_cr = !head.contains(&b'\n') && head.contains(&b'\r');
        Self { end: if only_cr { b'\r' } else { b'\n' }, first: 1 }
    }
}

/// Makes a row of each line that is not blank. `parse` gets the line with its line break.
/// `if_too_long` is the advice for a line above the limit, which ends the reading.
pub(super) fn rows(
    path: &Path,
    mut reader: impl BufRead,
    lines: Lines,
    if_too_long: &str,
    parse: impl Fn(&str, &mut FileRow) -> Result<(), String>,
    take: &mut Take<'_>,
) -> Result<Next> {
    let name = path.display().to_string();
    let mut bytes = Vec::new();
    for number in lines.first.. {
        bytes.clear();
        let mut bounded = reader.by_ref().take(ROW_BYTES_MAX + 1);
        match bounded.read_until(lines.end, &mut bytes).map_err(|e| unreadable(path, e))? {
            0 => break,
            // Keeps files with millions of empty lines fast.
            1 if bytes[0] == lines.end => continue,
            count if count as u64 > ROW_BYTES_MAX => {
                let rest = read_past_images(&mut reader, lines.end, &mut bytes);
                if !rest.map_err(|e| unreadable(path, e))? {
                    let limit = ROW_BYTES_MAX >> 20;
                    let why = format!("line {number}: longer than {limit} MiB; {if_too_long}");
                    return Err(refusal(path, why));
                }
            }
            _ => {}
        }
        // Files that were joined keep their byte-order marks.
        let text = text_of(bytes.strip_prefix(decode::MARK).unwrap_or(&bytes));
        if text.as_ref().is_ok_and(|text| text.trim_start().is_empty()) {
            continue;
        }
        let mut row = FileRow { place: format!("{name}: line {number}"), columns: Map::new() };
        let row = match text.and_then(|text| parse(text, &mut row)) {
            Ok(()) => Ok(row),
            Err(why) => Err(BasicError::input(format!("{}: {why}", row.place))),
        };
        if take(row)? == Next::Stop {
            return Ok(Next::Stop);
        }
    }
    Ok(Next::Row)
}

/// Reads the rest of a long line, and returns whether only its `data:` URLs make it too long. These may
/// take twice the limit of an image, which holds one of that size in base64.
fn read_past_images(
    reader: &mut impl BufRead,
    end: u8,
    line: &mut Vec<u8>,
) -> std::io::Result<bool> {
    loop {
        let urls =
            line.split(|byte| *byte == b'"').filter(|it| it.starts_with(DATA_URL.as_bytes()));
        let image_bytes = urls.map(<[u8]>::len).sum::<usize>() as u64;
        if line.len() as u64 - image_bytes > ROW_BYTES_MAX || image_bytes > 2 * IMAGE_BYTES_MAX {
            return Ok(false);
        }
        if line.last() == Some(&end)
            || reader.by_ref().take(ROW_BYTES_MAX).read_until(end, line)? == 0
        {
            return Ok(true);
        }
    }
}

pub(super) fn text_of(line: &[u8]) -> Result<&str, String> {
    let text = std::str::from_utf8(line)
        .map_err(|e| format!("column {}: not UTF-8; {ADVICE}", e.valid_up_to() + 1))?;
    match text.find('\0') {
        Some(at) => Err(format!("column {}: a NUL byte; the file is damaged", at + 1)),
        None => Ok(text),
    }
}

/// Reads each line as the column `text`, as Hugging Face's `datasets` does.
pub(super) fn plain_text(
    path: &Path,
    reader: impl BufRead,
    lines: Lines,
    take: &mut Take<'_>,
) -> Result<Next> {
    let parse = |line: &str, row: &mut FileRow| {
        row.columns.insert("text".into(), line.trim_end_matches(['\r', '\n']).into());
        Ok(())
    };
    rows(path, reader, lines, "each line is a row, so break it into several", parse, take)
}
