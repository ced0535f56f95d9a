//! Record of the rows of an evaluation, or of a run's `eval_tasks`, that its weights were trained on.
//!
//! Only a result with such rows has it. Evaluations of one file have measured the same rows if their
//! records have the same hash, so no later version may write it differently.

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::BlobHash;

/// Rows of an evaluation that its weights were trained on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrainedRows {
    /// No row is new, so the scores are those of training rows.
    All,
    /// Some rows, which the scores leave out.
    LeftOut {
        /// Their number.
        rows: usize,
        /// Hash of their places in the file.
        positions_hash: String,
    },
}

impl TrainedRows {
    /// Name of the record.
    pub const FILE: &str = "trained_rows.json";

    /// Describes the rows at these ascending places of their file, which are left out.
    #[must_use]
    pub fn at(positions: impl ExactSizeIterator<Item = usize>) -> Self {
        let rows = positions.len();
        let bytes = Vec::from_iter(positions.flat_map(|row| (row as u64).to_le_bytes()));
        Self::LeftOut { rows, positions_hash: blake3::hash(&bytes).to_string() }
    }

    /// Returns the content of the record.
    #[must_use]
    pub fn record(&self) -> String {
        format!("{}\n", json!(self))
    }

    /// Returns whether the record with this hash leaves rows out.
    #[must_use]
    pub fn leaves_out(record: BlobHash) -> bool {
        record != BlobHash(blake3::hash(Self::All.record().as_bytes()).into())
    }

    /// Returns the number of rows that are left out, if any are.
    #[must_use]
    pub fn left_out(&self) -> Option<usize> {
        match self {
            Self::All => None,
            Self::LeftOut { rows, .. } => Some(*rows),
        }
    }

    /// Returns the clause that tables put beside the scores.
    #[must_use]
    pub fn mark(&self) -> String {
        let Some(rows) = self.left_out() else { return "measured on trained rows".into() };
        format!("without {rows} trained {}", if rows == 1 { "row" } else { "rows" })
    }
}
