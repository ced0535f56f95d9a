//! Saving a model in the format of transformers, or its adapter in that of PEFT.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_spec::AdapterConfig;
use fleetune_spec::peft::text_name::TextName;
use safetensors::tensor::Dtype;
use serde_json::json;

use crate::adapter::Towers;
use crate::adapter::disk::write_files;
use crate::weights::files::{CONFIG, SINGLE, edit_json, has_weights};
use crate::weights::model_file::{ModelFile, placement_of};
use crate::weights::save::{save_config_and_tokenizer, write_tensors};
use crate::{EngineError, Model, Result, WeightFiles};

/// Writes `model.safetensors` (f32, or bf16 if the model is stored in it) and `config.json` to the
/// existing folder `dir`. Copies the other keys of the configuration, the tokenizer and the
/// template from `base`, the folder the model was loaded from. If `base` is a GGUF file, writes its
/// tokenizer and template.
///
/// Tensors get the names and layouts that they have in `base`, and those of `base` that the model
/// does not use, such as a vision tower, are copied.
///
/// # Errors
/// If a file cannot be written, or if the model has weights with fewer bits than the saved dtype.
pub fn save(dir: &Path, model: &Model, base: &Path) -> Result<()> {
    check_unquantized(model)?;
    let source = has_weights(base)?.then(|| WeightFiles::open(base)).transpose()?;
    let entries: Vec<_> = model.stored().map(|(name, tensor)| tensor.entry(name)).collect();
    let mut file = ModelFile::create(dir, model.spec(), source.as_ref(), &entries)?;
    for (_, tensor) in model.stored() {
        tensor.for_each_f32(|part| file.put_elements(part))?;
    }
    save_companions(dir, model, base, file.finish()?)
}

/// Writes the files of [`save`] for a checkpoint of training. It has only the tensors of the model,
/// with the names and shapes of its [`Trainable`](crate::Trainable)s, which transformers may not know.
///
/// # Errors
/// As [`save`].
pub fn save_checkpoint(dir: &Path, model: &Model, base: &Path) -> Result<()> {
    check_unquantized(model)?;
    write_tensors(&dir.join(SINGLE), model.stored(), None)?;
    let dtype = model.stored().next().map_or(Dtype::F32, |(_, embedding)| embedding.dtype());
    save_companions(dir, model, base, dtype)
}

/// Returns whether [`save`] gives every tensor the name and shape that [`save_checkpoint`] gives it.
///
/// # Errors
/// If `base` cannot be read.
pub fn saves_canonical_tensors(model: &Model, base: &Path) -> Result<bool> {
    let source = has_weights(base)?.then(|| WeightFiles::open(base)).transpose()?;
    let placement = placement_of(model.spec(), source.as_ref());
    Ok(model.stored().all(|(name, tensor)| match placement.parts.get(name).map(Vec::as_slice) {
        None => true,
        Some([part]) => {
            part.name == name && part.shape == tensor.entry(name).shape && !part.transposed
        }
        Some(_) => false,
    }))
}

fn check_unquantized(model: &Model) -> Result<()> {
    let Some(name) = model.quantized_names().next() else { return Ok(()) };
    Err(EngineError::input(format!(
        "`{name}` is quantised and would be lost by saving; load the model with `dtype: float32`"
    )))
}

fn save_companions(dir: &Path, model: &Model, base: &Path, dtype: Dtype) -> Result<()> {
    save_config_and_tokenizer(dir, model.spec(), base, dtype)?;
    if model.has_score_head() { mark_as_classifier(dir) } else { Ok(()) }
}

/// Edits the configuration in `dir` so that transformers loads a reward model as a sequence classifier with
/// one label.
///
/// # Errors
/// If the file cannot be read or written.
pub fn mark_as_classifier(dir: &Path) -> Result<()> {
    edit_json(&dir.join(CONFIG), |config| {
        if let Some(name) = config["architectures"][0].as_str() {
            let name = name.replace("ForConditionalGeneration", "ForCausalLM");
            let name = name.replace("LMHeadModel", "ForCausalLM");
            let name = name.replace("ForCausalLM", "ForSequenceClassification");
            config["architectures"] = json!([name]);
        }
        config["id2label"] = json!({"0": "LABEL_0"});
        config["label2id"] = json!({"LABEL_0": 0});
        config[SCORES_LAST_TOKEN] = true.into();
    })
}

/// Key of a reward model that was trained without padding, so on the very last token of each row.
pub(crate) const SCORES_LAST_TOKEN: &str = "fleetune_scores_last_token";

/// Writes the model's adapter to the existing folder `dir`.
///
/// # Errors
/// If the model has no adapter or a file cannot be written.
pub fn save_adapter(dir: &Path, model: &Model, config: &AdapterConfig) -> Result<()> {
    let towers = model.parameters.adapter.tower.tensors();
    write_adapter(dir, model, (model.adapter_tensors(), &towers), config)
}

/// Writes the model's adapter to the existing folder `dir`, in a form that applies to the base as
/// it was loaded. An adapter initialised from the base weight (PiSSA, OLoRA) becomes a plain LoRA
/// adapter with twice the rank, as with PEFT's `path_initial_model_for_weight_conversion`.
///
/// # Errors
/// As [`save_adapter`].
pub fn save_plain_adapter(dir: &Path, model: &Model, config: &AdapterConfig) -> Result<()> {
    if !config.init_lora_weights.changes_base() {
        return save_adapter(dir, model, config);
    }
    // The pairs of towers cannot be converted without the towers' weights.
    let tensors = (model.plain_adapter_tensors()?, &Towers::default());
    write_adapter(dir, model, tensors, &config.with_doubled_rank())
}

fn write_adapter(
    dir: &Path,
    model: &Model,
    (tensors, towers): (BTreeMap<String, Tensor>, &Towers),
    config: &AdapterConfig,
) -> Result<()> {
    if tensors.is_empty() {
        return Err(EngineError::internal("the model has no adapter to save"));
    }
    let config = AdapterConfig { spelling: model.parameters.adapter.spelling, ..config.clone() };
    let config = config
        .for_peft(model.spec())
        .map_err(|error| EngineError::input(format!("adapter: {error}")))?;
    let base =
        (model.fingerprint.as_ref(), config.base_class(model.spec()), TextName::of(model.spec()));
    write_files(dir, (tensors, towers, &model.input_divisors), config, base)
}
