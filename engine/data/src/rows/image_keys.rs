//! A search of a file's bytes for the keys of images, which spares parsing a file that has none.

use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::LazyLock;

use fleetune_spec::progress;
use regex::bytes::Regex;

use super::{HEAD_BYTES, RowFiles, arrow, peek, reopen};
use crate::{Result, file};

/// Every usual name of a column of images, and every type or key of a part that is one, in the quotation
/// marks of JSON or Python. Backslashes precede them in a text within a text.
static KEY: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?i-u)["'](?:(?:input_)?image[a-z_]{0,7}|file_names?)\\{0,7}["']"#)
        .expect("the expression is valid")
});
/// Upper bound for the length of a match of [`KEY`].
const KEY_BYTES_MAX: usize = 32;

/// Returns whether a file of text can have such a key; `None` for Parquet, Arrow and workbooks.
///
/// # Errors
/// If the file cannot be opened.
pub(crate) fn are_in(path: &Path, files: &RowFiles) -> Result<Option<bool>> {
    let mut packed = BufReader::new(file::open(path)?.0);
    let head = peek(&mut packed, path)?;
    if head.starts_with(b"PAR1") || head.starts_with(b"PK") || arrow::begins(head) {
        return Ok(None);
    }
    // The rows before a defect can have images, and their reader reports it.
    Ok(Some(has_key(reopen(path, files)?).unwrap_or(true)))
}

fn has_key(mut text: impl Read) -> std::io::Result<bool> {
    let mut window = Vec::new();
    while text.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut window)? > 0 {
        if KEY.is_match(&window) {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(KEY_BYTES_MAX));
        progress::advance();
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::super::image_columns::{FILE_NAMES, USUAL};
    use super::*;

    #[test]
    fn a_key_is_found_in_any_notation_and_across_buffers() {
        for name in USUAL.iter().chain(&FILE_NAMES).chain(&["Image"]) {
            for quote in ["\"", "'", "\\\""] {
                let text = format!("{}{quote}{name}{quote}", " ".repeat(HEAD_BYTES - 3));
                assert!(has_key(text.as_bytes()).unwrap(), "{quote}{name}");
            }
        }
        assert!(!has_key(&br#"{"text": "Images of an image"}"#[..]).unwrap());
    }
}
