//! Copies of a checkpoint of integers with another embedding and head. All other tensors keep
//! their bytes, so the copy is the same base and is never quantised a second time.

use std::cmp::Reverse;
use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;
use fleetune_spec::ModelSpec;

use crate::weights::files::SINGLE;
use crate::weights::integers;
use crate::weights::source::{EMBEDDING, HEAD, table_shape};
use crate::weights::tensor_file::{TensorEntry, TensorFile};
use crate::weights::weight_files::WeightFiles;
use crate::{EngineError, Result};

/// Writes the tensors of `source` to `model.safetensors` in `folder`. `table` returns the new embedding
/// or head by its canonical name, as f32 in the shape that it has in `spec`. Both are written as floats.
///
/// # Errors
/// If `source` cannot be read, `table` fails, or the file cannot be written.
pub fn write_packed_copy(
    folder: &Path,
    spec: &ModelSpec,
    source: &WeightFiles,
    table: &dyn Fn(&str) -> Result<Tensor>,
) -> Result<()> {
    let checkpoint = source.checkpoint();
    let shards = &checkpoint.ok_or_else(|| EngineError::internal("a packed GGUF file"))?.shards;
    let placement = source.placement();
    let mut tensors = Vec::new();
    for canonical in [EMBEDDING, HEAD] {
        // A tied head has no tensor.
        let Some(part) = placement.parts.get(canonical).and_then(|it| it.first()) else { continue };
        let (name, shape) = (part.name.clone(), table_shape(spec, canonical).to_vec());
        let entry = TensorEntry { name, dtype: source.dtype(canonical), shape };
        tensors.push((entry, Some(canonical)));
    }
    for (name, shape, _) in shards.shapes() {
        if is_of_table(spec, name) || placement.spare_biases.iter().any(|it| it == name) {
            continue;
        }
        let dtype = shards.dtype(name).ok_or_else(|| shards.invalid(name, "has no dtype"))?;
        tensors.push((TensorEntry { name: name.to_owned(), dtype, shape: shape.to_vec() }, None));
    }
    // Wide numbers come first, so that all tensors are aligned for memory mapping.
    tensors.sort_by_key(|(entry, _)| Reverse(entry.dtype.bitsize()));
    let (entries, tables): (Vec<_>, Vec<_>) = tensors.into_iter().unzip();
    let mut file = TensorFile::create(&folder.join(SINGLE), &entries)?;
    for (entry, canonical) in entries.iter().zip(tables) {
        match canonical {
            Some(name) => file.write_floats(&view(&table(name)?)?, entry.dtype)?,
            None => shards.copy(&entry.name, |bytes| file.write(bytes))?,
        }
    }
    file.finish()
}

/// Returns whether the tensor `name` of a file has the values, codes or constants of the embedding or head.
fn is_of_table(spec: &ModelSpec, name: &str) -> bool {
    let weight = integers::weight_of_codes(name).or_else(|| integers::owner(name));
    let canonical = spec.canonical_name(weight.as_deref().unwrap_or(name));
    canonical.is_some_and(|it| it == EMBEDDING || it == HEAD)
}
