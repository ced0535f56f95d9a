//! Files beside the scores of a result, which tell tables and comparisons how to take them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::score_rules::{Correction, ScoreRules};
use serde_json::json;

use crate::{EngineError, Result};

/// Writes the rules of the scores into `folder`, and their marks if they have any.
pub(super) fn write_records(
    folder: &Path,
    corrections: &BTreeSet<Correction>,
    marks: &ScoreMarks,
) -> Result<()> {
    let write = |name: &str, text: String| {
        let path = folder.join(name);
        fs::write(&path, text).map_err(|error| EngineError::io(&path, error))
    };
    if *marks != ScoreMarks::default() {
        write(ScoreMarks::FILE, format!("{}\n", json!(marks)))?;
    }
    write(ScoreRules::FILE, ScoreRules::record(corrections))
}
