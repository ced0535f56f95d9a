//! Cells of bytes, which Parquet and Arrow have and JSON does not.
//!
//! Bytes that are not UTF-8 become `{"binary": "~#~HASH"}`, with their BLAKE3 hash. That object is
//! small, so it is harmless in a column that nothing reads, and it survives a copy of its row as
//! JSON. It is an error where text is expected, and where a template prints it.

use serde_json::{Value, json};

const KEY: &str = "binary";
/// Start of the hash. It has no letter, so that filters such as `upper` keep it.
const MARK: &str = "~#~";
/// Name of such a cell in messages.
pub(crate) const NAME: &str = "binary data that is not UTF-8";

/// Returns the cell of some bytes. Old writers do not mark text as such.
pub(crate) fn cell(bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({KEY: format!("{MARK}{}", blake3::hash(bytes))}),
    }
}

pub(crate) fn is_cell(value: &Value) -> bool {
    value[KEY].as_str().is_some_and(is_printed_in)
}

/// Returns whether a text has the printed form of a binary cell.
pub(crate) fn is_printed_in(text: &str) -> bool {
    let is_hash = |hex: &str| blake3::Hash::from_hex(hex).is_ok();
    text.split(MARK).skip(1).any(|rest| rest.get(..2 * blake3::OUT_LEN).is_some_and(is_hash))
}
