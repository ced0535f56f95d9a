//! Stop tokens in the configuration files that other programs read.
//!
//! The configuration of a base model names the token that ends a text. A model fine-tuned on chats
//! ends its completions with the token that ends a turn in the chat template. A server that does
//! not know this token never stops generating.

use std::path::{Path, PathBuf};

use fleetune_data::{Boundaries, ChatTemplate, Tokenizer};
use fleetune_spec::{ModelSpec, Notice};
use serde_json::{Value, json};

use crate::Result;
use crate::weights::files::{CONFIG, GENERATION, edit_json, read_json};

const EOS_KEY: &str = "eos_token_id";

/// Returns the token that ends a turn in the tokenizer's chat template; `None` if there is no
/// template or it fails.
pub fn turn_end(tokenizer: &Tokenizer) -> Option<u32> {
    ChatTemplate::of(tokenizer).ok()??.turn_end(tokenizer)
}

/// Returns the stop tokens of the model at `path`. The end of a turn comes first.
pub fn stop_tokens_of(path: &Path, spec: &ModelSpec) -> Vec<u32> {
    let Ok(tokenizer) = Tokenizer::load(path) else { return spec.eos_token_ids.clone() };
    Boundaries::of(&tokenizer, spec).ends
}

/// Returns a warning if the model has a tokenizer that [`stop_tokens_of`] cannot use.
pub fn stop_tokens_warning(path: &Path) -> Option<String> {
    let template =
        |tokenizer: Option<Tokenizer>| tokenizer.as_ref().map(ChatTemplate::of).transpose();
    let error = Tokenizer::load_if_any(path).and_then(template).err()?;
    let text = format!("the result may not know the token that ends its answers: {error}");
    Some(Notice::warning(text).to_string())
}

/// Returns the tokens of `ends` that are missing in the configuration in `folder`.
///
/// # Errors
/// If the configuration cannot be read.
pub fn missing_stop_tokens(folder: &Path, ends: &[u32]) -> Result<Vec<u32>> {
    // Programs that find a generation_config.json read no other file.
    let Some(file) = configurations(folder).next() else { return Ok(Vec::new()) };
    let named = ids(&read_json(&file)?[EOS_KEY]);
    let mut unnamed = Vec::new();
    for end in ends {
        if !named.contains(end) && !unnamed.contains(end) {
            unnamed.push(*end);
        }
    }
    Ok(unnamed)
}

/// Adds `ends` to the configuration of the model in `folder`, in every file that servers and
/// converters read. Writes nothing if no token is missing.
///
/// # Errors
/// If a file cannot be read or written.
pub fn write_stop_tokens(folder: &Path, ends: &[u32]) -> Result<()> {
    let unnamed = missing_stop_tokens(folder, ends)?;
    if unnamed.is_empty() {
        return Ok(());
    }
    // Some programs read one id, which must end a turn and not a tool call.
    let (first, rest) = unnamed.split_at(usize::from(unnamed.first() == ends.first()));
    for file in configurations(folder) {
        edit_json(&file, |config| {
            let others = ids(&config[EOS_KEY]).into_iter().filter(|id| !unnamed.contains(id));
            config[EOS_KEY] = first.iter().copied().chain(others).chain(rest.to_vec()).collect();
        })?;
    }
    let Ok(tokenizer) = Tokenizer::load(folder) else { return Ok(()) };
    let Some(end) = turn_end(&tokenizer).filter(|end| unnamed.contains(end)) else { return Ok(()) };
    let text = tokenizer.decode(&[end])?;
    // A template that uses `eos_token` would otherwise output another token.
    let written = |(template, _): (&str, &Path)| template.contains("eos_token");
    if text.is_empty() || tokenizer.chat_template().is_some_and(written) {
        return Ok(());
    }
    for name in ["tokenizer_config.json", "special_tokens_map.json"] {
        let file = folder.join(name);
        if file.is_file() {
            edit_json(&file, |config| match &mut config["eos_token"] {
                Value::Object(token) => drop(token.insert("content".into(), json!(text))),
                token => *token = json!(text),
            })?;
        }
    }
    Ok(())
}

/// Returns the existing files with stop tokens. The first one takes precedence.
fn configurations(folder: &Path) -> impl Iterator<Item = PathBuf> {
    [GENERATION, CONFIG].map(|name| folder.join(name)).into_iter().filter(|file| file.is_file())
}

/// Reads one id or a list of ids.
fn ids(value: &Value) -> Vec<u32> {
    let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    all.iter().filter_map(Value::as_u64).filter_map(|id| u32::try_from(id).ok()).collect()
}
