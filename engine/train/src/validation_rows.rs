//! Record of the rows that a run holds out. Runs on the same files have the same validation rows if
//! their records have the same bytes, so no later version may write it differently.

use std::fs;
use std::path::Path;

use fleetune_data::Dataset;
use fleetune_data::rows::options::FileOptions;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::result_files::VALIDATION_ROWS_FILE;
use serde_json::json;

use crate::{EngineError, Result};

/// Content of the record. It tells nothing of the text of a row.
pub(crate) struct ValidationRows(String);

impl ValidationRows {
    pub(crate) fn of(recipe: &Recipe, rows: &Dataset) -> Self {
        let positions = rows.file_positions();
        let bytes = Vec::from_iter(positions.iter().flat_map(|row| row.to_le_bytes()));
        let split = match recipe.data.held_out {
            HeldOut::Sets(_) => json!(recipe.keys().eval_dataset_split),
            _ => json!(recipe.data.split),
        };
        let hash = blake3::hash(&bytes).to_string();
        let mut record = json!({"positions_hash": hash, "rows": positions.len(), "split": split});
        // The blocks of a document have the same position. Versions before 0.8.0 cut only documents, so their
        // records differ from that of any other text in blocks, as their losses do.
        let is_cut = recipe.data.packing.splits() && rows.len() > positions.len();
        if is_cut || FileOptions::of(recipe.keys()).reads_blocks(&recipe.data) {
            record["blocks_hash"] = json!(rows.hash());
        }
        Self(format!("{record}\n"))
    }

    pub(crate) fn write(&self, folder: &Path) -> Result<()> {
        let path = folder.join(VALIDATION_ROWS_FILE);
        fs::write(&path, &self.0).map_err(|error| EngineError::io(&path, error))
    }
}
