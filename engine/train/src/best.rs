//! Best model so far, as a file of its trainable parameters in f32.
//!
//! Every later checkpoint contains a copy, so that a run resumed from a single checkpoint can still
//! restore its best model.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_model::Model;

use crate::{EngineError, Result, trained_values};

/// File name in a checkpoint.
const NAME: &str = "best.safetensors";

/// Returns the path of the file in the output folder.
fn file_of(out: &Path) -> PathBuf {
    out.join(".best.safetensors")
}

/// Saves the current trainable parameters as the best model.
pub(super) fn save(out: &Path, model: &Model) -> Result<()> {
    let path = file_of(out);
    let unfinished = path.with_extension("tmp");
    trained_values::write(&unfinished, &Vec::from_iter(model.trainables()))?;
    fs::rename(&unfinished, &path).map_err(|e| EngineError::io(&path, e))
}

/// Copies the best model into an unfinished checkpoint.
pub(super) fn copy_into(checkpoint: &Path, out: &Path) -> Result<()> {
    copy(&file_of(out), &checkpoint.join(NAME))
}

/// Copies the best model from the checkpoint that a run resumes from.
pub(super) fn copy_from(checkpoint: &Path, out: &Path) -> Result<()> {
    copy(&checkpoint.join(NAME), &file_of(out))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::copy(from, to).map(|_| ()).map_err(|e| EngineError::io(from, e))
}

/// Restores the parameters of the best model.
pub(super) fn restore(out: &Path, model: &mut Model) -> Result<()> {
    trained_values::read(&file_of(out), model.trainables_mut())
}

/// Deletes the file at the end of the run.
pub(super) fn remove(out: &Path) -> Result<()> {
    let path = file_of(out);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(EngineError::io(&path, e)),
        _ => Ok(()),
    }
}
