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

    /// Adds a line with the row as its file has it.
    pub(crate) fn add_original(&mut self, row: Map<String, Value>) {
        self.0.extend(format!("\n{}", Value::from(row)).into_bytes());
    }

    /// Returns the prompt and the columns. White space at the end is ignored.
    pub(crate) fn parse(&self) -> serde_json::Result<(Value, Map<String, Value>)> {
        Ok((serde_json::from_slice(self.line(0))?, serde_json::from_slice(self.line(1))?))
    }

    /// Returns the row of [`Self::add_original`].
    pub(crate) fn original(&self) -> serde_json::Result<Map<String, Value>> {
        serde_json::from_slice(self.line(2))
    }

    fn line(&self, index: usize) -> &[u8] {
        self.0.split(|byte| *byte == b'\n').nth(index).unwrap_or_default()
    }
}
