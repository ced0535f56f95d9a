//! Files with the values of trainable tensors.

use std::path::Path;

use fleetune_compute::tensor::{DType, Tensor, slices};
use fleetune_model::tensor_file::{TensorEntry, TensorFile};
use fleetune_model::{Shards, Trainable};
use safetensors::tensor::Dtype;

use crate::{EngineError, Result};

/// Writes the values in f32, under the names of their tensors.
pub(crate) fn write(path: &Path, trainables: &[&Trainable]) -> Result<()> {
    write_tensors(path, &Vec::from_iter(trainables.iter().map(|it| (it.name.as_str(), &it.value))))
}

/// Writes named tensors in f32.
pub(crate) fn write_tensors(path: &Path, tensors: &[(&str, &Tensor)]) -> Result<()> {
    let entry = |(name, tensor): &(&str, &Tensor)| TensorEntry {
        name: (*name).to_owned(),
        dtype: Dtype::F32,
        shape: tensor.dims().to_vec(),
    };
    let mut file = TensorFile::create(path, &Vec::from_iter(tensors.iter().map(entry)))?;
    for (_, tensor) in tensors {
        file.write_f32(&slices::view(&tensor.to_dtype(DType::F32)?)?)?;
    }
    file.finish()
}

/// Sets `trainables` to the tensors of the same names in the file `path`.
pub(crate) fn read<'a>(
    path: &Path,
    trainables: impl Iterator<Item = &'a mut Trainable>,
) -> Result<()> {
    let file = Shards::open_file(path)?;
    set(path, trainables, |name| file.read(name))
}

/// Sets `trainables` to the tensors of the adapter in `folder`.
pub(crate) fn read_adapter<'a>(
    folder: &Path,
    trainables: impl Iterator<Item = &'a mut Trainable>,
) -> Result<()> {
    let mut tensors = fleetune_model::adapter::trained_tensors(folder)?;
    set(folder, trainables, |name| {
        tensors.remove(name).ok_or_else(|| {
            EngineError::input(format!("{}: its adapter has no tensor `{name}`", folder.display()))
        })
    })
}

fn set<'a>(
    path: &Path,
    trainables: impl Iterator<Item = &'a mut Trainable>,
    mut read: impl FnMut(&str) -> Result<Tensor>,
) -> Result<()> {
    for trainable in trainables {
        let value = read(&trainable.name)?;
        check_shape(path, &value, trainable)?;
        let held = &trainable.value;
        trainable.value = value.to_dtype(held.dtype())?.to_device(&held.device())?;
    }
    Ok(())
}

/// Checks that a tensor from the file `path` has the shape of its trainable.
pub(crate) fn check_shape(path: &Path, read: &Tensor, trainable: &Trainable) -> Result<()> {
    let (found, expected) = (read.dims(), trainable.value.dims());
    if found == expected {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "{}: tensor `{}` is {found:?}, expected {expected:?}",
        path.display(),
        trainable.name
    )))
}
