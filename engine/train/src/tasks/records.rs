//! Files beside the scores of a result, which tell tables and comparisons how to take them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::score_rules::{Correction, ScoreRules};
use fleetune_shared::trained_rows::TrainedRows;
use serde_json::json;

use crate::{EngineError, Result};

/// Writes the rules of the scores into `folder`, and their marks and `trained` rows if they have any.
pub(super) fn write_records(
    folder: &Path,
    corrections: &BTreeSet<Correction>,
    marks: &ScoreMarks,
    trained: Option<&TrainedRows>,
) -> Result<()> {
    let write = |name: &str, text: String| {
        let path = folder.join(name);
        fs::write(&path, text).map_err(|error| EngineError::io(&path, error))
    };
    if *marks != ScoreMarks::default() {
        write(ScoreMarks::FILE, format!("{}\n", json!(marks)))?;
    }
    if let Some(trained) = trained {
        write(TrainedRows::FILE, trained.record())?;
    }
    write(ScoreRules::FILE, ScoreRules::record(corrections))
}
