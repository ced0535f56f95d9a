//! Limits for files that store a repeated value once: Parquet, Arrow and workbooks. Their size
//! limits neither the size of a row nor the number of rows.

use serde_json::{Map, Value};

use super::decompress::UNCHECKED_BYTES_MAX;
use super::image_cells::DATA_URL;
use super::{ROW_BYTES_MAX, bytes_of};

/// Largest size of all rows in memory, relative to the file.
pub const RATIO_MAX: u64 = 1000;

/// Bytes that a file may still expand to.
pub(super) struct Budget(u64);

impl Budget {
    pub(super) fn of(packed_bytes: u64) -> Self {
        Self(packed_bytes.saturating_mul(RATIO_MAX).max(UNCHECKED_BYTES_MAX))
    }

    pub(super) fn spend(&mut self, bytes: u64) -> Result<(), String> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(|| {
            format!(
                "it decompresses to more than {RATIO_MAX} times its size; save it as JSONL if it \
                 is valid"
            )
        })?;
        Ok(())
    }

    pub(super) fn spend_on(&mut self, row: &Map<String, Value>) -> Result<(), String> {
        let columns = row.iter().map(|(name, value)| name.len() + bytes_of(value));
        self.spend((size_of::<Value>() + columns.sum::<usize>()) as u64)
    }
}

/// Refuses a row that would be too long as a line of JSON.
pub(super) fn check_length(row: &Map<String, Value>) -> Result<(), String> {
    check_text_bytes(row.values().map(text_bytes).sum())
}

pub(super) fn check_text_bytes(bytes: usize) -> Result<(), String> {
    if bytes as u64 > ROW_BYTES_MAX {
        return Err(format!("longer than {} MiB; split the row", ROW_BYTES_MAX >> 20));
    }
    Ok(())
}

/// Returns the length that a text counts for. An image has a limit of its own.
pub(super) fn counted_bytes(text: &str) -> usize {
    if text.starts_with(DATA_URL) { 0 } else { text.len() }
}

/// Returns a lower bound of the length of a value as JSON.
fn text_bytes(value: &Value) -> usize {
    2 + match value {
        Value::String(text) => counted_bytes(text),
        Value::Array(items) => items.iter().map(text_bytes).sum(),
        Value::Object(object) => object.values().map(text_bytes).sum(),
        _ => 0,
    }
}
