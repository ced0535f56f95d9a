//! Writing merged weights to disk, one tensor at a time.

use std::path::Path;

use fleetune_model::tensor_file::TensorEntry;
use fleetune_model::{ModelFile, WeightFiles, expected_tensors};
use fleetune_shared::ModelSpec;
use safetensors::tensor::Dtype;

use crate::Result;

/// Creates the weights of the model `spec` in `folder`, with the names and layouts of `source`.
/// `dtype_of` returns the dtype of a tensor by its name.
pub(crate) fn create_model_file<'a>(
    folder: &Path,
    spec: &ModelSpec,
    source: &'a WeightFiles,
    dtype_of: impl Fn(&str) -> Dtype,
) -> Result<ModelFile<'a>> {
    let entry =
        |(name, shape): (String, Vec<usize>)| TensorEntry { dtype: dtype_of(&name), name, shape };
    let entries: Vec<_> = expected_tensors(spec).into_iter().map(entry).collect();
    ModelFile::create(folder, spec, Some(source), &entries)
}
