//! Result files of a run: a PEFT adapter or a complete model, and the report.

use std::fs::{self, File};
use std::path::Path;

use fleetune_model::Model;
use fleetune_model::{TOKENIZER_FILES, copy_companion};
use fleetune_model::{save_adapter, save_plain_adapter};
use fleetune_shared::{AdapterConfig, compat};
use serde::Serialize;

use crate::{EngineError, Result};

const REPORT: &str = "report.json";
const TEMPLATE: &str = "chat_template.jinja";
const UNFINISHED: &str = ".result.tmp";

/// Writes the adapter, or the complete model with its configuration and tokenizer, into `folder`.
pub(super) fn save(
    folder: &Path,
    model: &Model,
    adapter: Option<&AdapterConfig>,
    base: &Path,
) -> Result<()> {
    match adapter {
        Some(config) => save_adapter(folder, model, config),
        None => fleetune_model::save_checkpoint(folder, model, base),
    }
}

/// Writes the chat template used in training next to the weights, so that inference uses the same
/// one.
pub(super) fn save_template(folder: &Path, template: Option<&str>) -> Result<()> {
    let Some(template) = template else { return Ok(()) };
    let path = folder.join(TEMPLATE);
    fs::write(&path, template).map_err(|e| EngineError::io(&path, e))
}

/// Copies the tokenizer of the model `base`, which has tokens that the original model lacks.
pub(super) fn save_tokenizer(folder: &Path, base: &Path) -> Result<()> {
    // Results have no subfolders.
    let names = TOKENIZER_FILES.into_iter().filter(|name| !name.contains('/'));
    names.into_iter().try_for_each(|name| copy_companion(base, folder, name))
}

/// Writes the final result like [`save`]. The adapter is converted so that it fits the original
/// base.
pub(super) fn save_final(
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

/// Publishes a result: `fill` writes it into a temporary folder, and the files are moved into `out`
/// when they are on disk.
///
/// The report is moved last, so its presence means that the result is complete.
pub fn publish<S: Serialize>(out: &Path, fill: impl FnOnce(&Path) -> Result<S>) -> Result<S> {
    let unfinished = out.join(UNFINISHED);
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished).map_err(|e| EngineError::io(&unfinished, e))?;
    }
    fs::create_dir_all(&unfinished).map_err(|e| EngineError::io(&unfinished, e))?;
    // The error of `fill` matters more, and the next call removes what is left.
    let summary = fill(&unfinished).inspect_err(|_| drop(fs::remove_dir_all(&unfinished)))?;
    let report = serde_json::to_value(&summary).and_then(|mut report| {
        compat::add_old_keys(compat::SUMMARY, &mut report);
        serde_json::to_vec_pretty(&report)
    });
    report
        .map_err(std::io::Error::other)
        .and_then(|report| {
            let path = unfinished.join(REPORT);
            fs::write(&path, report)?;
            let mut files = fs::read_dir(&unfinished)?
                .map(|entry| Ok(entry?.file_name()))
                .collect::<std::io::Result<Vec<_>>>()?;
            files.sort_by_key(|name| name == REPORT);
            for name in files {
                File::open(unfinished.join(&name))?.sync_all()?;
                fs::rename(unfinished.join(&name), out.join(&name))?;
            }
            fs::remove_dir(&unfinished)?;
            File::open(out)?.sync_all()
        })
        .map_err(|e| EngineError::io(out, e))?;
    Ok(summary)
}
