//! Reading of `prompt_format.json`, and of its copy in a GGUF file.

use std::fs;
use std::path::Path;

use fleetune_spec::result_files::TRAINED_PROMPTS_FILE;
use fleetune_spec::saved_prompting::SavedPrompting;
use serde_json::Value;

use super::files::{self, CONFIG_BYTES_MAX, PROMPTING};
use crate::{BasicError, Result, file};

/// Reads the file of a folder, if it has one.
pub(super) fn of_folder(folder: &Path) -> Result<Option<SavedPrompting>> {
    let path = folder.join(PROMPTING);
    let saved = files::json(&path)?;
    let has_hashes = !saved.is_null() && has_prompt_hashes(folder)?;
    of_json(saved, has_hashes, &path)
}

/// Returns the schemas of the tools that the model or adapter in `folder` has saved.
///
/// # Errors
/// If the file cannot be read.
pub fn saved_tool_schemas(folder: &Path) -> Result<Vec<Value>> {
    Ok(of_folder(folder)?.and_then(|it| it.tools).unwrap_or_default())
}

/// Decodes what the file at `path` has saved, unless that is null.
pub(super) fn of_json(
    saved: Value,
    has_hashes: bool,
    path: &Path,
) -> Result<Option<SavedPrompting>> {
    if saved.is_null() {
        return Ok(None);
    }
    SavedPrompting::of_json(saved, has_hashes).map(Some).map_err(|error| {
        BasicError::input(format!(
            "{}: prompt format: {error}; correct it, or upgrade if a later version wrote it",
            path.display()
        ))
    })
}

/// Returns whether a model or an adapter has the hashes of its trained prompts, as results have since
/// 0.5.0. Published ones lack them.
///
/// # Errors
/// If its folder cannot be examined.
pub fn has_prompt_hashes(weights: &Path) -> Result<bool> {
    let path = weights.join(TRAINED_PROMPTS_FILE);
    Ok(!weights.is_file() && path.try_exists().map_err(|error| BasicError::io(&path, error))?)
}

/// Makes the copy of a `prompt_format.json` in `folder` mean what its original meant, whatever files
/// lie beside it now. `had_hashes` is [`has_prompt_hashes`] of the original.
///
/// # Errors
/// If the copy cannot be read or written.
pub fn complete_prompting(folder: &Path, had_hashes: bool) -> Result<()> {
    let path = folder.join(PROMPTING);
    let Some(text) = file::text_if_any(&path, CONFIG_BYTES_MAX)? else { return Ok(()) };
    // Weights merge without a usable format. A damaged file stays so, and its readers report it.
    if let Ok(mut saved) = serde_json::from_str(&text)
        && SavedPrompting::complete(&mut saved, had_hashes)
    {
        fs::write(&path, format!("{saved:#}\n")).map_err(|error| BasicError::io(&path, error))?;
    }
    Ok(())
}
