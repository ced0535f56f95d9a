//! Values of `sample_by`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Part of a text file that is a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SampleBy {
    /// Each line that is not blank.
    Line,
    /// The lines between two blank ones.
    Paragraph,
    /// The whole file.
    Document,
}
