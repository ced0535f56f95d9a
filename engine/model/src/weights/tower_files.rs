//! Reader of a vision tower's configuration and tensors. Quantised ones are read as floats.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::slices::tensor;
use fleetune_spec::vision::{StoredWeight, VisionSpec, file_names};

use crate::Result;
use crate::weights::checkpoint::Checkpoint;
use crate::weights::files::{Layout, Shard, invalid_file};
use crate::weights::part::Part;
use crate::weights::slabs::Storage;
use crate::weights::source::{open_tensors, read_config};

/// Reads the configuration of the tower of the model at `path`.
pub(crate) fn read_vision(path: &Path) -> Result<VisionSpec> {
    let (config, _) = folder(path)?;
    let why = "has no vision tower, so it cannot see images; use a vision-language model, or leave \
               the images out";
    read_config(&config, VisionSpec::from_hf_config)?.ok_or_else(|| invalid_file(path, why))
}

fn folder(path: &Path) -> Result<(PathBuf, Vec<Shard>)> {
    match Layout::of(path)? {
        Layout::Folder { config, shards } => Ok((config, shards)),
        Layout::Gguf(file) => Err(invalid_file(
            &file,
            "is a GGUF file, which has no vision tower; for images, use the model's safetensors folder",
        )),
    }
}

/// Tensors of a model folder by their names in transformers' memory.
pub(crate) struct TowerFiles<'a> {
    path: &'a Path,
    checkpoint: Checkpoint,
    /// Tensors by their names in the files.
    parts: BTreeMap<String, Part>,
}

impl<'a> TowerFiles<'a> {
    pub(crate) fn open(path: &'a Path) -> Result<Self> {
        let (config, shards) = folder(path)?;
        let checkpoint = open_tensors(&config, &shards)?;
        let parts = checkpoint.tensors().map(|(part, _)| (part.name.clone(), part)).collect();
        Ok(Self { path, checkpoint, parts })
    }

    /// Reads `stored` as a tensor of `shape`, which is a matrix unless `storage` is f32.
    ///
    /// # Errors
    /// Naming file and tensor, if that is missing, has another shape or is not finite.
    pub(crate) fn read(
        &self,
        stored: &StoredWeight,
        shape: &[usize],
        storage: Storage,
    ) -> Result<Weight> {
        let part = self.find(stored)?;
        if storage == Storage::Bf16
            && part.shape == shape
            && !stored.transposed
            && self.checkpoint.is_plain(&part.name)
            && let Some(mapped) = self.checkpoint.shards.map(&part.name)?
        {
            return Ok(Weight::Quantized(mapped));
        }
        let (rows, width) = (shape[0], shape[1..].iter().product());
        let elements = self.checkpoint.read(std::slice::from_ref(part), 0..rows, width)?;
        let value = if stored.transposed {
            tensor(elements, &stored.shape)?.t()?.contiguous()?
        } else {
            tensor(elements, shape)?
        };
        if storage == Storage::F32 { Ok(Weight::F32(value)) } else { storage.encode(value) }
    }

    /// Reads the bound of a clamp as `[1]`. It is infinite if nothing is clamped.
    pub(crate) fn read_bound(&self, stored: &StoredWeight) -> Result<Weight> {
        let bound = self.checkpoint.read_scalar(self.find(stored)?)?;
        Ok(Weight::F32(tensor(vec![bound], &[1])?))
    }

    fn find(&self, stored: &StoredWeight) -> Result<&Part> {
        let StoredWeight { name, shape, .. } = stored;
        let Some(part) = file_names(name).iter().find_map(|name| self.parts.get(name)) else {
            let why = format!(
                "no tensor `{name}` {shape:?}, which the vision tower needs; use a copy of the model \
                 that has its tower"
            );
            return Err(invalid_file(self.path, &why));
        };
        if part.shape != *shape {
            let why = format!("is {:?}, the configuration says {shape:?}", part.shape);
            return Err(self.checkpoint.shards.invalid(&part.name, &why));
        }
        Ok(part)
    }
}
