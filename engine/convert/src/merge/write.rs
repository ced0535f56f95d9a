//! Writing merged weights to disk, one tensor at a time.

use std::path::Path;

use fleetune_model::tensor_file::TensorEntry;
use fleetune_model::{ModelFile, WeightFiles, expected_tensors};
use fleetune_shared::ModelSpec;
use safetensors::tensor::Dtype;

use crate::{EngineError, Result};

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

/// Refuses to give the model `old` the vocabulary of `new` if more than its embedding and its head
/// depend on the size.
pub(crate) fn check_resizable(old: &ModelSpec, new: &ModelSpec) -> Result<()> {
    let why = match (&old.features.per_layer_width, &old.features.ngrams) {
        (Some(_), _) => "its per-layer embeddings have no rows for further tokens",
        (_, Some(_)) => "the hash of its n-grams depends on that size",
        (None, None) => return Ok(()),
    };
    if old.vocab_size == new.vocab_size {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "the vocabulary of this {} model cannot change from {} to {} tokens, because {why}; use tokens that its \
         tokenizer has, such as reserved ones",
        old.model_type, old.vocab_size, new.vocab_size
    )))
}
