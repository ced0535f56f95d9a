//! Prompt and columns of a row for its rewards, as stored after the tokens of its prompt.

use serde_json::{Map, Value};

/// The prompt and the other columns of a row, as two lines of JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record(pub(crate) Vec<u8>);

impl Record {
    /// Serialises a prompt and an object of columns.
    pub(crate) fn of(prompt: &Value, columns: &Value) -> Self {
        Self(format!("{prompt}\n{columns}").into_bytes())
    }

    /// Returns the prompt and the columns. White space at the end is ignored.
    pub(crate) fn parse(&self) -> serde_json::Result<(Value, Map<String, Value>)> {
        let line_end = self.0.iter().position(|byte| *byte == b'\n').unwrap_or_default();
        let (prompt, columns) = self.0.split_at(line_end);
        Ok((serde_json::from_slice(prompt)?, serde_json::from_slice(columns)?))
    }
}
