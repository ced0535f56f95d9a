//! Files with one row in each line, and plain text as the simplest of them.

use std::io::{BufRead, Read};
use std::path::Path;

use serde_json::Map;

use super::{FileRow, Next, ROW_BYTES_MAX, Take, decode, refusal, unreadable};
use crate::{BasicError, Result};

/// Makes a row of each line that is not blank. `parse` gets the line with its line break.
/// `if_too_long` is the advice for a line above the limit, which ends the reading.
pub(super) fn rows(
    path: &Path,
    mut reader: impl BufRead,
    first_line: u64,
    if_too_long: &str,
    parse: impl Fn(&str, &mut FileRow) -> Result<(), String>,
    take: &mut Take<'_>,
) -> Result<Next> {
    let name = path.display().to_string();
    let mut bytes = Vec::new();
    for number in first_line.. {
        bytes.clear();
        let mut bounded = reader.by_ref().take(ROW_BYTES_MAX + 1);
        match bounded.read_until(b'\n', &mut bytes).map_err(|e| unreadable(path, e))? {
            0 => break,
            count if count as u64 > ROW_BYTES_MAX => {
                let limit = ROW_BYTES_MAX >> 20;
                let why = format!("line {number}: longer than {limit} MiB; {if_too_long}");
                return Err(refusal(path, why));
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

fn text_of(line: &[u8]) -> Result<&str, String> {
    let text = std::str::from_utf8(line).map_err(|e| {
        format!("column {}: not UTF-8; save the file as UTF-8", e.valid_up_to() + 1)
    })?;
    match text.find('\0') {
        Some(at) => Err(format!("column {}: a NUL byte; the file is damaged", at + 1)),
        None => Ok(text),
    }
}

/// Reads each line as the column `text`, as Hugging Face's `datasets` does.
pub(super) fn plain_text(path: &Path, reader: impl BufRead, take: &mut Take<'_>) -> Result<Next> {
    let parse = |line: &str, row: &mut FileRow| {
        row.columns.insert("text".into(), line.trim_end_matches(['\r', '\n']).into());
        Ok(())
    };
    rows(path, reader, 1, "each line is a row, so break it into several", parse, take)
}
