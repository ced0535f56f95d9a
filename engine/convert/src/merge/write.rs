//! Writing merged weights to disk, one tensor at a time.

use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_model::tensor_file::{TensorEntry, TensorFile};
use half::{bf16, f16};
use safetensors::tensor::Dtype;

use crate::Result;

/// Unfinished `model.safetensors` of a merged model.
pub(crate) struct MergedFile {
    file: TensorFile,
    /// Tensors not written yet, in reverse order.
    left: Vec<TensorEntry>,
    dtype: Dtype,
}

impl MergedFile {
    /// Creates the file in `folder`. `tensors` are names and shapes; `dtype_of` returns the dtype
    /// by name.
    pub(crate) fn create(
        folder: &Path,
        tensors: Vec<(String, Vec<usize>)>,
        dtype_of: impl Fn(&str) -> Dtype,
    ) -> Result<Self> {
        let entry = |(name, shape): (String, Vec<usize>)| TensorEntry {
            dtype: dtype_of(&name),
            name,
            shape,
        };
        let mut entries: Vec<TensorEntry> = tensors.into_iter().map(entry).collect();
        let file = TensorFile::create(&folder.join("model.safetensors"), &entries)?;
        let dtype = entries.first().map_or(Dtype::F32, |entry| entry.dtype);
        entries.reverse();
        Ok(Self { file, left: entries, dtype })
    }

    /// Writes the next tensor, given as f32.
    pub(crate) fn put(&mut self, tensor: &Tensor) -> Result<()> {
        let elements = slices::view(tensor)?;
        match self.left.pop().map_or(Dtype::F32, |entry| entry.dtype) {
            Dtype::F16 => self.file.write_elements(&elements, |x| f16::from_f32(x).to_le_bytes()),
            Dtype::BF16 => self.file.write_elements(&elements, |x| bf16::from_f32(x).to_le_bytes()),
            _ => self.file.write_f32(&elements),
        }
    }

    /// Finishes the file and returns the dtype of its first tensor.
    pub(crate) fn finish(self) -> Result<Dtype> {
        self.file.finish()?;
        Ok(self.dtype)
    }
}
