//! Encoding of `prompt_format.json`, and of its copy in a GGUF file.
//!
//! In the chat style, an absent `plain_prompts` means `true` in a file of version 0.4.0, and `false`
//! in one of 0.5.0. So the key is always written, and older files get it when they are read.

use std::fs;
use std::path::Path;

use fleetune_spec::internal::TRAINED_PROMPTS_FILE;
use fleetune_spec::recipe::{PromptStyle, Prompting};
use serde_json::{Value, json};

use super::files::{self, CONFIG_BYTES_MAX, PROMPTING};
use crate::{BasicError, Result, file};

const PLAIN: &str = "plain_prompts";
/// Key by which a merge or an export keeps [`SavedPrompting::is_guess`].
const GUESSED: &str = "plain_prompts_guessed";
/// Keys that 0.4.0 did not write.
const LATER_KEYS: [&str; 4] = ["classes", "class_names", "list_answers", "shorten_prompts_to"];

/// The way of asking that a result has saved.
#[derive(Clone, Debug, Default)]
pub(crate) struct SavedPrompting {
    pub(crate) keys: Prompting,
    /// `true` if `plain_prompts` is set only because nothing shows a later version than 0.4.0.
    pub(crate) is_guess: bool,
}

impl SavedPrompting {
    /// Reads the file of a folder, if it has one.
    pub(super) fn of_folder(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join(PROMPTING);
        let saved = files::json(&path)?;
        let has_hashes = is_incomplete(&saved) && has_prompt_hashes(folder)?;
        Self::of_json(saved, has_hashes, &path)
    }

    /// Decodes what the file at `path` has saved, unless that is null.
    pub(super) fn of_json(mut saved: Value, has_hashes: bool, path: &Path) -> Result<Option<Self>> {
        if saved.is_null() {
            return Ok(None);
        }
        if is_incomplete(&saved) {
            complete(&mut saved, has_hashes);
        }
        let is_guess = saved[PLAIN] == true && saved[GUESSED] == true;
        let keys = serde_json::from_value(saved).map_err(|error| {
            BasicError::input(format!(
                "{}: prompt format: {error}; correct it, or upgrade if a later version wrote it",
                path.display()
            ))
        })?;
        Ok(Some(Self { keys, is_guess }))
    }

    /// Returns the content of the file. The scheduler knows the usual one by its hash.
    pub(crate) fn to_json(&self) -> Value {
        let mut saved = json!(self.keys);
        if self.keys.style == Some(PromptStyle::Chat) {
            saved[PLAIN] = self.keys.plain_prompts.into();
        }
        if self.is_guess {
            saved[GUESSED] = true.into();
        }
        saved
    }

    /// Applies [`Prompting::over`]. A guess is inherited with its style.
    pub(crate) fn over(self, earlier: &Self) -> Self {
        let is_guess = self.is_guess || (self.keys.style.is_none() && earlier.is_guess);
        Self { keys: self.keys.over(&earlier.keys), is_guess }
    }
}

fn is_incomplete(saved: &Value) -> bool {
    saved["style"] == "chat" && saved.get(PLAIN).is_none()
}

fn complete(saved: &mut Value, has_hashes: bool) {
    let is_later = has_hashes || LATER_KEYS.iter().any(|key| saved.get(*key).is_some());
    saved[PLAIN] = Value::Bool(!is_later);
    if !is_later {
        saved[GUESSED] = true.into();
    }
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
    match serde_json::from_str::<Value>(text.trim_start_matches('\u{feff}')) {
        Ok(mut saved) if is_incomplete(&saved) => {
            complete(&mut saved, had_hashes);
            fs::write(&path, format!("{saved:#}\n")).map_err(|error| BasicError::io(&path, error))
        }
        // Weights merge without a usable format. A damaged file stays so, and its readers report it.
        _ => Ok(()),
    }
}
