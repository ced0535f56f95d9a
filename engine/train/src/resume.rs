//! Resuming from a checkpoint: finding it and restoring the model.

use std::path::{Path, PathBuf};

use fleetune_compute::tensor::Tensor;
use fleetune_model::{Model, Shards};
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::{TrainOrder, TrainerEvent};

use super::Observer;
use crate::checkpoint;
use crate::{EngineError, Result};

/// Returns the verified checkpoint to resume from, if there is one.
pub(super) fn checkpoint_of(
    order: &TrainOrder,
    observer: &mut dyn Observer,
) -> Result<Option<PathBuf>> {
    let Some(folder) = &order.resume_from else {
        return match checkpoint::latest(&order.out, &mut |_| ())? {
            None => Ok(None),
            Some(earlier) => Err(EngineError::input(format!(
                "{} holds an earlier run's {}; resume it, or choose another output folder",
                order.out.display(),
                earlier.file_name().unwrap_or_default().display()
            ))),
        };
    };
    if checkpoint::exists(folder) {
        checkpoint::verify(folder)?;
        return Ok(Some(folder.clone()));
    }
    let mut pass_over = |torn: &EngineError| {
        observer.event(TrainerEvent::Log { message: format!("passed over: {torn}") });
    };
    match checkpoint::latest(folder, &mut pass_over)? {
        None if *folder != order.out => Err(EngineError::input(format!(
            "resume_from {}: no complete checkpoint there, expected a checkpoint folder or one that holds some",
            folder.display()
        ))),
        found => Ok(found),
    }
}

/// Returns the recipe with which a run began, if `from` is a checkpoint or holds one.
///
/// # Errors
/// As [`train`](crate::train), for a checkpoint that cannot be read.
pub fn resumed_recipe(from: Option<&Path>) -> Result<Option<RecipeFile>> {
    let folder = match from {
        Some(folder) if checkpoint::exists(folder) => {
            checkpoint::verify(folder)?;
            Some(folder.to_owned())
        }
        Some(folder) if folder.exists() => checkpoint::latest(folder, &mut |_| ())?,
        _ => None,
    };
    folder.map(|folder| Ok(checkpoint::State::read(&folder)?.recipe)).transpose()
}

/// Sets all trainable parameters to the tensors of the same names in the file `path`.
pub(super) fn restore_weights(model: &mut Model, path: &Path) -> Result<()> {
    let file = Shards::open_file(path)?;
    restore(model, path, |name| file.read(name))
}

/// Sets all trainable parameters to those of the adapter in `folder`.
pub(super) fn restore_adapter(model: &mut Model, folder: &Path) -> Result<()> {
    let mut tensors = fleetune_model::adapter::trained_tensors(folder)?;
    restore(model, folder, |name| {
        tensors.remove(name).ok_or_else(|| {
            EngineError::input(format!("{}: its adapter has no tensor `{name}`", folder.display()))
        })
    })
}

fn restore(
    model: &mut Model,
    path: &Path,
    mut read: impl FnMut(&str) -> Result<Tensor>,
) -> Result<()> {
    for trainable in model.trainables_mut() {
        let value = read(&trainable.name)?;
        if value.dims() != trainable.value.dims() {
            let (found, expected) = (value.dims(), trainable.value.dims());
            return Err(EngineError::input(format!(
                "{}: tensor `{}` is {found:?}, expected {expected:?}",
                path.display(),
                trainable.name
            )));
        }
        let held = &trainable.value;
        trainable.value = value.to_dtype(held.dtype())?.to_device(&held.device())?;
    }
    Ok(())
}
