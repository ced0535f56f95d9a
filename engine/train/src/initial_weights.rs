//! Trainable tensors as they were before the first step: the reference of `eval_do_sample`.
//!
//! They stay on disk and replace the model's own one at a time, so no method needs a second model in
//! memory.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use fleetune_compute::tensor::{DType, Device, Tensor, slices};
use fleetune_model::Model;

use crate::{EngineError, Result};

/// Elements of one read or write.
const CHUNK: usize = 1 << 16;
const ELEMENT_BYTES: usize = size_of::<f32>();

/// Values of all trainable tensors in f32, which also holds bf16 exactly.
pub(crate) struct InitialWeights {
    /// It has no name, so it is in no result and never outlives the process.
    file: File,
    folder: PathBuf,
}

impl InitialWeights {
    /// Copies the trainable tensors of `model` to a file in `folder`.
    pub(crate) fn keep(model: &mut Model, folder: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(folder).map_err(|error| EngineError::io(folder, error))?;
        let kept = Self { file, folder: folder.to_owned() };
        let mut start = 0;
        for trainable in model.trainables_mut() {
            kept.write(&trainable.value, start)?;
            start += trainable.value.elem_count();
        }
        Ok(kept)
    }

    /// Calls `work` with these weights in `model`, which then gets its own back.
    ///
    /// # Errors
    /// If the disk or the device fails. The model's weights are then undefined.
    pub(crate) fn with<T>(&self, model: &mut Model, work: impl FnOnce(&Model) -> T) -> Result<T> {
        self.swap(model)?;
        let result = work(model);
        self.swap(model)?;
        Ok(result)
    }

    fn swap(&self, model: &mut Model) -> Result<()> {
        let mut start = 0;
        for trainable in model.trainables_mut() {
            let own = &trainable.value;
            let stored = self.read(start, own.elem_count())?;
            self.write(own, start)?;
            start += own.elem_count();
            let stored = Tensor::from_vec(stored, own.dims(), &Device::Cpu)?;
            trainable.value = stored.to_dtype(own.dtype())?.to_device(&own.device())?;
        }
        Ok(())
    }

    /// Writes a tensor at the element with the index `start`.
    fn write(&self, tensor: &Tensor, start: usize) -> Result<()> {
        let tensor = tensor.to_device(&Device::Cpu)?.to_dtype(DType::F32)?;
        let values = slices::view(&tensor)?;
        for (index, chunk) in values.chunks(CHUNK).enumerate() {
            let bytes = Vec::from_iter(chunk.iter().map(|value| value.to_le_bytes()));
            let offset = (start + index * CHUNK) * ELEMENT_BYTES;
            let written = self.file.write_all_at(bytes.as_flattened(), offset as u64);
            written.map_err(|error| EngineError::io(&self.folder, error))?;
        }
        Ok(())
    }

    /// Reads `count` elements, from that with the index `start`.
    fn read(&self, start: usize, count: usize) -> Result<Vec<f32>> {
        let mut values = Vec::with_capacity(count);
        while values.len() < count {
            let mut bytes = vec![[0_u8; ELEMENT_BYTES]; CHUNK.min(count - values.len())];
            let offset = (start + values.len()) * ELEMENT_BYTES;
            let read = self.file.read_exact_at(bytes.as_flattened_mut(), offset as u64);
            read.map_err(|error| EngineError::io(&self.folder, error))?;
            values.extend(bytes.into_iter().map(f32::from_le_bytes));
        }
        Ok(values)
    }
}
