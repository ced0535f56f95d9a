//! Best model so far, as a file of its trainable parameters in f32.
//!
//! Every later checkpoint contains a copy, so that a run resumed from a single checkpoint can still
//! restore its best model.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_compute::tensor::DType;
use fleetune_compute::tensor::slices;
use fleetune_model::Model;
use fleetune_model::tensor_file::{TensorEntry, TensorFile};
use safetensors::tensor::Dtype;

use super::resume::restore_weights;
use crate::{EngineError, Result};

/// File name in a checkpoint.
const NAME: &str = "best.safetensors";

/// Returns the path of the file in the output folder.
fn file_of(out: &Path) -> PathBuf {
    out.join(".best.safetensors")
}

/// Saves the current trainable parameters as the best model.
pub(super) fn save(out: &Path, model: &Model) -> Result<()> {
    let entries: Vec<TensorEntry> = model
        .trainables()
        .map(|trainable| TensorEntry {
            name: trainable.name.clone(),
            dtype: Dtype::F32,
            shape: trainable.value.dims().to_vec(),
        })
        .collect();
    let path = file_of(out);
    let unfinished = path.with_extension("tmp");
    let mut file = TensorFile::create(&unfinished, &entries)?;
    for trainable in model.trainables() {
        file.write_f32(&slices::view(&trainable.value.to_dtype(DType::F32)?)?)?;
    }
    file.finish()?;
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
    restore_weights(model, &file_of(out))
}

/// Deletes the file at the end of the run.
pub(super) fn remove(out: &Path) -> Result<()> {
    let path = file_of(out);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(EngineError::io(&path, e)),
        _ => Ok(()),
    }
}
