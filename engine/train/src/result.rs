//! Result files of a run: a PEFT adapter or a complete model.

use std::fs;
use std::path::Path;

use fleetune_model::{Model, write_stop_tokens};
use fleetune_model::{save_adapter, save_plain_adapter};
use fleetune_shared::{AdapterConfig, TrainOrder, Weights};

use crate::setup::Setup;
use crate::{EngineError, Result};

pub(super) const MODEL: &str = "model.safetensors";
/// Files that hold the weights of an adapter or a model. The others stay the same during a run.
pub(super) const WEIGHTS: [&str; 3] = ["adapter_config.json", "adapter_model.safetensors", MODEL];

/// Writes all files of the result but its report into `folder`.
pub(super) fn save(folder: &Path, order: &TrainOrder, setup: &Setup, model: &Model) -> Result<()> {
    save_weights(folder, model, setup.adapter.as_ref(), &order.model)?;
    save_format(folder, setup)
}

/// Writes the files of [`save`] into a checkpoint. If training cannot resume from them, the weights
/// get the prefix of [`Weights::Latest`], and those of training get their names.
pub(super) fn save_in_checkpoint(
    folder: &Path,
    order: &TrainOrder,
    setup: &Setup,
    model: &Model,
    step: u64,
) -> Result<()> {
    let (adapter, base) = (setup.adapter.as_ref(), &order.model);
    save_weights(folder, model, adapter, base)?;
    if !is_resumable(model, adapter, base)? {
        let prefix = Weights::Latest.file_prefix(step);
        for name in WEIGHTS.into_iter().filter(|name| (*name == MODEL) == adapter.is_none()) {
            let (from, to) = (folder.join(name), folder.join(format!("{prefix}{name}")));
            fs::rename(&from, to).map_err(|e| EngineError::io(&from, e))?;
        }
        match adapter {
            Some(config) => save_adapter(folder, model, config)?,
            None => fleetune_model::save_checkpoint(folder, model, base)?,
        }
    }
    save_format(folder, setup)
}

/// Writes the adapter, converted so that it fits the original base, or the complete model with its
/// configuration and tokenizer.
pub(super) fn save_weights(
    folder: &Path,
    model: &Model,
    adapter: Option<&AdapterConfig>,
    base: &Path,
) -> Result<()> {
    match adapter {
        Some(config) => save_plain_adapter(folder, model, config),
        None => fleetune_model::save(folder, model, base),
    }
}

/// Returns whether [`save_weights`] writes the trainable tensors as training has them.
pub(super) fn is_resumable(
    model: &Model,
    adapter: Option<&AdapterConfig>,
    base: &Path,
) -> Result<bool> {
    match adapter {
        Some(config) => Ok(!config.init_lora_weights.changes_base()),
        None => fleetune_model::saves_canonical_tensors(model, base),
    }
}

/// Writes the format and the stop tokens of training next to the weights, so that inference uses
/// the same ones, and the records of its training rows, its validation rows and its scores.
fn save_format(folder: &Path, setup: &Setup) -> Result<()> {
    setup.format_files.write(folder)?;
    setup.trained_prompts.write(folder)?;
    if let Some(rows) = &setup.validation_rows {
        rows.write(folder)?;
    }
    if let Some(tasks) = &setup.tasks {
        tasks.write_records(folder)?;
    }
    if setup.adapter.is_none() {
        write_stop_tokens(folder, &setup.ends.ids())?;
    }
    Ok(())
}
