//! Marks of scores that are no ordinary test: their rows were trained on or left out, or a stop text or
//! the token limit has spoiled some.

use serde::{Deserialize, Serialize};

/// Content of a file that only a result with such scores has, so that tables need not read its
/// answers. Each mark is a clause, such as `the stop text spoils 14 of 18 rows`. The texts are
/// untrusted: front ends must escape them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScoreMarks {
    /// Mark of the model that an evaluation job has measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// Mark of the base beside it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base: Option<String>,
    /// Mark of all weights that a training has measured on its tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validation: Option<String>,
}

impl ScoreMarks {
    /// Name of the file.
    pub const FILE: &str = "score_marks.json";
}
