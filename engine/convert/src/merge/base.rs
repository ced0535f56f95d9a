//! Merging an adapter into the weights of its base, one tensor at a time.

use std::ops::Range;
use std::path::Path;

use fleetune_compute::memory;
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_model::adapter::{Adapter, Layer};
use fleetune_model::tensor_file::TensorEntry;
use fleetune_model::{
    EMBEDDING, HEAD, ModelFile, SCORE, Weight, WeightFiles, mark_as_classifier, read_weight,
    save_config_and_tokenizer, stop_tokens_of, write_stop_tokens,
};
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{MergeOnto, MergeOrder, ModelSpec};
use safetensors::tensor::Dtype;

use super::layer::{into_bias, into_weight, of_expert};
use super::towers::TowerChanges;
use crate::Result;

/// Writes `model.safetensors` and its companion files to `folder`. Needs memory for one tensor of
/// the base or one expert, the adapter's change to it in the same size, and their serialised bytes.
/// `spec` is the
/// base's configuration with the adapter's vocabulary. A `score` takes the place of the head.
pub(super) fn write(
    folder: &Path,
    base: &WeightFiles,
    (adapter, towers, score): (&Adapter, &TowerChanges, Option<&Tensor>),
    spec: &ModelSpec,
    order: &MergeOrder,
) -> Result<()> {
    let onto = order.onto;
    let dtype_of = |name: &str| match onto {
        MergeOnto::AsStored | MergeOnto::Dequantized4bit { .. } => base.dtype(name),
        MergeOnto::Float32 => Dtype::F32,
        MergeOnto::Bfloat16 => Dtype::BF16,
    };
    let spec = ModelSpec {
        tie_word_embeddings: spec.tie_word_embeddings && keeps_tie(adapter)?,
        ..spec.clone()
    };
    let mut modules = spec.stored_modules();
    modules.retain(|module| module.role != ModuleRole::Head || score.is_none());
    let tensors = modules.iter().flat_map(ModuleSpec::tensors);
    let tensors = tensors.chain(score.map(|score| (SCORE.to_owned(), score.dims().to_vec())));
    let entries = tensors.map(|(name, shape)| TensorEntry { dtype: dtype_of(&name), name, shape });
    let mut file = ModelFile::create(folder, &spec, Some(base), &entries.collect::<Vec<_>>())?;
    let phase =
        Phase::begin("merging weights", modules.iter().flat_map(ModuleSpec::tensors).count());
    for module in &modules {
        for (name, _) in module.tensors() {
            write_tensor(&mut file, (base, onto.quantization()), adapter, module, &name)?;
            phase.advance();
        }
    }
    score.map_or(Ok(()), |score| file.put(score))?;
    let dtype = file.finish_with(&|name| towers.merged(base, name))?;
    save_config_and_tokenizer(folder, &spec, &order.model, dtype)?;
    if score.is_some() {
        mark_as_classifier(folder)?;
    }
    super::format::write(folder, &order.model, &order.adapter)?;
    write_stop_tokens(folder, &stop_tokens_of(folder, &spec))
}

/// Returns whether the adapter leaves embedding and head alone, or replaces both by the same table.
fn keeps_tie(adapter: &Adapter) -> Result<bool> {
    let saved = |name| adapter.saved_modules().find(|(whole, _)| *whole == name);
    match (saved(EMBEDDING), saved(HEAD)) {
        (Some((_, embedding)), Some((_, head))) => {
            Ok(*slices::view(embedding)? == *slices::view(head)?)
        }
        _ => Ok(!adapter.changes_tables()),
    }
}

/// Merges the adapter into the tensor `name` of `module`, which the base stores as `how`, and writes
/// it.
fn write_tensor(
    file: &mut ModelFile<'_>,
    (base, how): (&WeightFiles, Quantization),
    adapter: &Adapter,
    module: &ModuleSpec,
    name: &str,
) -> Result<()> {
    let saved = adapter.saved_modules().find(|(whole, _)| *whole == name).map(|(_, it)| it);
    let replaced = saved.or_else(|| adapter.tables().get(name));
    let is_quantised = how.quantizes() && module.quantizes() && module.is_matrix(name);
    let held = match replaced {
        Some(whole) => Some(Weight::F32(whole.clone())),
        None => is_quantised.then(|| read_weight(base, name, how)).transpose()?,
    };
    let pieces = base.pieces(name)?;
    for (index, rows) in pieces.iter().cloned().enumerate() {
        memory::check()?;
        let tensor = match &held {
            None => base.read_rows(name, rows.clone())?,
            // The adapter's embedding and head may have more rows than those of the base.
            Some(Weight::F32(whole)) if pieces.len() == 1 => whole.copy()?,
            Some(whole) => rows_of(whole, &rows)?,
        };
        match (adapter.layer(&module.name), module.role) {
            (None, _) => {}
            (Some(layer), _) if name != module.weight_name() => into_bias(layer, &tensor)?,
            (Some(Layer::Lora(all)), ModuleRole::Experts(_)) => {
                into_weight(&Layer::Lora(of_expert(all, index)?), &tensor)?;
            }
            (Some(layer), _) => into_weight(layer, &tensor)?,
        }
        file.put(&tensor)?;
    }
    Ok(())
}

/// Returns a copy of some rows of a matrix, in f32.
fn rows_of(matrix: &Weight, rows: &Range<usize>) -> Result<Tensor> {
    let width = matrix.dims()[1];
    let mut elements = vec![0.0; rows.len() * width];
    match matrix {
        Weight::F32(all) => {
            elements.copy_from_slice(&slices::view(all)?[rows.start * width..rows.end * width]);
        }
        Weight::Quantized(all) => {
            all.storage().dequantize_into(rows.start * width, &mut elements)?;
        }
    }
    slices::tensor(elements, &[rows.len(), width])
}
