//! The guess of Windows-1252, as releases up to 0.8.0 made it.

use std::path::Path;

use encoding_rs::WINDOWS_1252;

use crate::Result;
use crate::rows::charset::{ADVICE, Choice};
use crate::rows::extension;
use crate::rows::survey::survey;

/// Returns Windows-1252 for a file without a byte-order mark whose bytes look like it.
pub(in crate::rows) fn guess(path: &Path) -> Result<Option<Choice>> {
    // JSON is UTF-8 by its standard.
    if !matches!(extension(path).as_str(), "csv" | "tsv" | "txt" | "md") {
        return Ok(None);
    }
    Ok(survey(path)?.western_note().map(|note| Choice {
        encoding: WINDOWS_1252,
        note: Some(format!("{note}; if that is wrong, {ADVICE}")),
    }))
}
