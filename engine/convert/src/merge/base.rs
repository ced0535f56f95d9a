//! Merging an adapter into the weights of its base, one tensor at a time.
//!
//! This module has the effect of each kind of layer on a weight. `model` has the effect on
//! activations.

use std::fs;
use std::ops::Range;
use std::path::Path;

use fleetune_compute::memory;
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_model::adapter::{Adapter, Layer, LoraLayer, ScaleLayer};
use fleetune_model::{
    EMBEDDING, HEAD, ModelFile, TOKENIZER_FILES, Weight, WeightFiles, copy_companion,
    join_templates, read_weight, save_config_and_tokenizer, stop_tokens_of, write_stop_tokens,
};
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{MergeOnto, MergeOrder, ModelSpec};
use safetensors::tensor::Dtype;

use super::write::create_model_file;
use crate::{EngineError, Result};

/// Writes `model.safetensors` and its companion files to `folder`. Needs memory for one tensor of
/// the base or one expert, the adapter's change to it in the same size, and their serialised bytes.
/// `spec` is the
/// base's configuration with the adapter's vocabulary.
pub(super) fn write(
    folder: &Path,
    base: &WeightFiles,
    adapter: &Adapter,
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
    let mut file = create_model_file(folder, &spec, base, dtype_of)?;
    let modules = spec.stored_modules();
    let phase =
        Phase::begin("merging weights", modules.iter().flat_map(ModuleSpec::tensors).count());
    for module in &modules {
        for (name, _) in module.tensors() {
            write_tensor(&mut file, (base, onto.quantization()), adapter, module, &name)?;
            phase.advance();
        }
    }
    let dtype = file.finish()?;
    save_config_and_tokenizer(folder, &spec, &order.model, dtype)?;
    let resized = spec.vocab_size != base.spec().vocab_size;
    copy_tokenizer(folder, &order.adapter, resized)?;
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

/// Copies the chat template that the adapter was trained with to the merged model's `folder`. Also
/// copies the tokenizer if the vocabulary was resized, because that of the base lacks the new
/// tokens.
fn copy_tokenizer(folder: &Path, adapter: &Path, resized: bool) -> Result<()> {
    if !resized || !adapter.join(TOKENIZER_FILES[0]).is_file() {
        return copy_companion(adapter, folder, "chat_template.jinja");
    }
    for name in TOKENIZER_FILES {
        // A template file of the base would take precedence over the template in the adapter's
        // tokenizer_config.json.
        let old = folder.join(name);
        if old.is_file() {
            fs::remove_file(&old).map_err(|e| EngineError::io(&old, e))?;
        }
        copy_companion(adapter, folder, name)?;
    }
    join_templates(folder)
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
            (Some(Layer::Lora(all)), ModuleRole::Experts(experts)) => {
                into_weight(&of_expert(all, (index, experts), &rows)?, &tensor)?;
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

/// Returns the layer of one of `experts` experts, whose outputs are `rows`. `all` has A as
/// `[E · r, in]` and B as `[E · out, r]`.
fn of_expert(
    all: &LoraLayer,
    (expert, experts): (usize, usize),
    rows: &Range<usize>,
) -> Result<Layer> {
    let rank = all.a.dim(0)? / experts;
    let own = |tensor: &Tensor| tensor.narrow(0, rows.start, rows.len());
    Ok(Layer::Lora(LoraLayer {
        a: all.a.narrow(0, expert * rank, rank)?,
        b: own(&all.b)?,
        bias: None,
        magnitude: all.magnitude.as_ref().map(own).transpose()?,
        ..*all
    }))
}

/// Merges `layer` into the weight `[out, in]` of its module, in f32.
fn into_weight(layer: &Layer, weight: &Tensor) -> Result<()> {
    match layer {
        Layer::Lora(LoraLayer { a, b, magnitude, scaling, embedding, .. }) => {
            let product = b.matmul(a)?;
            // The weight of an embedding is the transpose of B·A.
            let product = if *embedding { product.t()?.contiguous()? } else { product };
            add(weight, &product, *scaling as f32)?;
            magnitude.as_ref().map_or(Ok(()), |magnitude| apply_dora_magnitude(weight, magnitude))
        }
        Layer::Scale(ScaleLayer { scale, feedforward }) => {
            let scale = slices::view(scale)?;
            let width = weight.dim(1)?;
            slices::edit(weight, |weight| {
                for (row, weight) in weight.chunks_mut(width).enumerate() {
                    for (column, weight) in weight.iter_mut().enumerate() {
                        *weight *= scale[if *feedforward { column } else { row }];
                    }
                }
            })
        }
    }
}

/// Merges `layer` into the bias `[out]` of its module.
fn into_bias(layer: &Layer, bias: &Tensor) -> Result<()> {
    match layer {
        Layer::Lora(LoraLayer { bias: Some(own), scaling, .. }) => add(bias, own, *scaling as f32),
        Layer::Scale(ScaleLayer { scale, feedforward: false }) => {
            let scale = slices::view(scale)?;
            slices::edit(bias, |bias| bias.iter_mut().zip(&*scale).for_each(|(b, s)| *b *= s))
        }
        _ => Ok(()),
    }
}

/// Computes `sum += factor · x`.
fn add(sum: &Tensor, x: &Tensor, factor: f32) -> Result<()> {
    let x = slices::view(x)?;
    slices::edit(sum, |sum| sum.iter_mut().zip(&*x).for_each(|(sum, x)| *sum += factor * x))
}

/// Scales each row to its magnitude (DoRA, arXiv 2402.09353, equation 5).
fn apply_dora_magnitude(weight: &Tensor, magnitude: &Tensor) -> Result<()> {
    let magnitude = slices::view(magnitude)?;
    let width = weight.dim(1)?;
    slices::edit(weight, |weight| {
        for (row, magnitude) in weight.chunks_mut(width).zip(&*magnitude) {
            let square: f64 = row.iter().map(|x| f64::from(*x).powi(2)).sum();
            let factor = f64::from(*magnitude) / square.sqrt();
            row.iter_mut().for_each(|x| *x = (f64::from(*x) * factor) as f32);
        }
    })
}

/// Refuses an adapter that cannot be merged into the weights of a model with this architecture.
pub(super) fn check_mergeable(adapter: &Adapter, spec: &ModelSpec) -> Result<()> {
    let refuse = |why: String| Err(EngineError::input(format!("adapter: {why}")));
    let config = adapter.config();
    if config.init_lora_weights.changes_base() {
        let init = serde_json::Value::from(config.init_lora_weights);
        return refuse(format!(
            "`init_lora_weights` is {init}, which changed the base before training, so no saved base matches it; \
             convert it to a plain LoRA adapter when saving"
        ));
    }
    let layout = adapter.check_compatible(spec)?;
    let modules = spec.modules();
    for name in layout.modules.iter().map(|module| &module.name) {
        let bias =
            matches!(adapter.layer(name), Some(Layer::Lora(LoraLayer { bias: Some(_), .. })));
        if bias && !modules.iter().any(|module| module.name == *name && module.bias) {
            return refuse(format!(
                "`{name}` has a lora_B.bias, but the base's layer has no bias to merge it into"
            ));
        }
    }
    Ok(())
}
