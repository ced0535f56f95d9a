//! Files of a model.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};

use candle_core::quantized::GgmlDType;
use fleetune_compute::quant::dequantize_blocks;
use fleetune_data::{TOOL_TEMPLATE, joined_templates};
pub(crate) use fleetune_spec::model_files::{GENERATION, companions};
use fleetune_spec::model_spec::object;
use serde::Deserialize;
use serde_json::Value;

use crate::{EngineError, Result};

pub(crate) const CONFIG: &str = "config.json";
pub(crate) const SINGLE: &str = "model.safetensors";
const INDEX: &str = "model.safetensors.index.json";
/// Maximum size of the index of a model's shards.
pub const INDEX_BYTES_MAX: u64 = 64 << 20;

/// Copies the companion file `name` from one folder to another, if it exists.
pub fn copy_companion(from: &Path, to: &Path, name: &str) -> Result<()> {
    let (from, to) = (from.join(name), to.join(name));
    if !from.is_file() {
        return Ok(());
    }
    let folder = to.parent().map_or(Ok(()), std::fs::create_dir_all);
    // The copy does not get the permissions of the original, which is read-only in an agent's cache.
    let copied = folder.and_then(|()| std::fs::write(&to, std::fs::read(&from)?));
    copied.map_err(|e| EngineError::io(&from, e))
}

/// Moves separate template files of a saved model into its `tokenizer_config.json`, where
/// transformers finds them too. Checkpoints and results have no subfolders.
pub fn join_templates(folder: &Path) -> Result<()> {
    let (tools, default) = (folder.join(TOOL_TEMPLATE), folder.join("chat_template.jinja"));
    if !tools.is_file() {
        return Ok(());
    }
    let read = |path: &Path| std::fs::read_to_string(path).map_err(|e| EngineError::io(path, e));
    if default.is_file() {
        let templates = joined_templates(&read(&default)?, Some(&read(&tools)?));
        let config = folder.join("tokenizer_config.json");
        if !config.is_file() {
            std::fs::write(&config, "{}").map_err(|e| EngineError::io(&config, e))?;
        }
        edit_json(&config, |config| config["chat_template"] = templates)?;
        std::fs::remove_file(&default).map_err(|e| EngineError::io(&default, e))?;
    }
    let subfolder = tools.parent().unwrap_or(&tools);
    std::fs::remove_dir_all(subfolder).map_err(|e| EngineError::io(subfolder, e))
}

/// Edits a file with a JSON object.
pub(crate) fn edit_json(path: &Path, edit: impl FnOnce(&mut Value)) -> Result<()> {
    copy_json(path, path, edit)
}

/// Writes the edited JSON object of the file `from` to `to`. Python's bare `Infinity` stays bare,
/// because transformers 4 reads no other form.
pub(crate) fn copy_json(from: &Path, to: &Path, edit: impl FnOnce(&mut Value)) -> Result<()> {
    let (mut value, is_strict) = parse_json(from)?;
    edit(&mut value);
    let mut text = format!("{value:#}\n");
    // Strings have their quotes escaped, so they cannot contain this text.
    while let Some(at) = text.find(r#""__float__": "Infinity""#).filter(|_| !is_strict) {
        let (Some(open), Some(close)) = (text[..at].rfind('{'), text[at..].find('}')) else {
            break;
        };
        text.replace_range(open..=at + close, "Infinity");
    }
    std::fs::write(to, text).map_err(|e| EngineError::io(to, e))
}

pub(crate) fn read_json(path: &Path) -> Result<Value> {
    Ok(parse_json(path)?.0)
}

/// Returns the object in a file, and whether the file is strict JSON.
fn parse_json(path: &Path) -> Result<(Value, bool)> {
    let text = std::fs::read_to_string(path).map_err(|e| EngineError::io(path, e))?;
    match serde_json::from_str::<Value>(&text) {
        Ok(value) if value.is_object() => Ok((value, true)),
        Ok(_) => Err(invalid_file(path, "is not a JSON object")),
        Err(error) => match object(&text) {
            Ok(object) => Ok((object.into(), false)),
            Err(_) => Err(invalid_file(path, &format!("is not valid JSON: {error}"))),
        },
    }
}

/// Files with the weights of a model.
pub(crate) enum Layout {
    /// A Hugging Face folder with its safetensors files. `shards` is empty if the folder has a
    /// configuration only.
    Folder { config: PathBuf, shards: Vec<Shard> },
    /// One GGUF file.
    Gguf(PathBuf),
}

/// One safetensors file.
pub(crate) struct Shard {
    pub(crate) path: PathBuf,
    /// Tensors that the index lists for this file; `None` without an index.
    pub(crate) reserved: Option<BTreeSet<String>>,
}

impl Layout {
    /// Detects the layout of the model at `path`.
    pub(crate) fn of(path: &Path) -> Result<Self> {
        let meta = std::fs::metadata(path).map_err(|e| EngineError::io(path, e))?;
        if meta.is_file() {
            if path.extension().is_some_and(|e| e.eq_ignore_ascii_case("gguf")) {
                return Ok(Self::Gguf(path.to_owned()));
            }
            return Err(invalid_file(path, "is a file, expected a model folder or a .gguf file"));
        }
        if !meta.is_dir() {
            return Err(invalid_file(path, "is neither a folder nor a regular file"));
        }
        let config = path.join(CONFIG);
        if !regular(&config)? {
            let hint = if any_with_extension(path, "gguf") {
                "has no config.json; to use the GGUF file in it, name that file"
            } else if regular(&path.join("adapter_config.json"))? {
                "has no config.json; it is an adapter, so name its base as the model; in a recipe, \
                 the adapter belongs in `init_adapter`"
            } else {
                "has no config.json, expected a Hugging Face model folder"
            };
            return Err(invalid_file(path, hint));
        }
        Ok(Self::Folder { config, shards: shards_of(path)? })
    }
}

fn shards_of(folder: &Path) -> Result<Vec<Shard>> {
    let single = folder.join(SINGLE);
    if regular(&single)? {
        return Ok(vec![Shard { path: single, reserved: None }]);
    }
    let index = folder.join(INDEX);
    if regular(&index)? {
        return shards_of_index(folder, &index);
    }
    if ["bin", "pt", "pth"].iter().any(|e| any_with_extension(folder, e)) {
        return Err(invalid_file(
            folder,
            "holds only pickled weights, which run code when read; \
             convert them with transformers' save_pretrained(safe_serialization=True)",
        ));
    }
    Ok(Vec::new())
}

/// Returns whether the model at `path` has weights. A folder with only a configuration (and perhaps
/// a tokenizer) can be trained from random weights.
///
/// # Errors
/// As [`files_of`].
pub fn has_weights(path: &Path) -> Result<bool> {
    Ok(match Layout::of(path)? {
        Layout::Gguf(_) => true,
        Layout::Folder { shards, .. } => !shards.is_empty(),
    })
}

fn shards_of_index(folder: &Path, index: &Path) -> Result<Vec<Shard>> {
    #[derive(Deserialize)]
    struct Index {
        weight_map: BTreeMap<String, String>,
    }
    let bytes = std::fs::metadata(index).map_err(|e| EngineError::io(index, e))?.len();
    if bytes > INDEX_BYTES_MAX {
        return Err(invalid_file(index, &format!("has {bytes} bytes, expected at most 64 MiB")));
    }
    let text = std::fs::read_to_string(index).map_err(|e| EngineError::io(index, e))?;
    let parsed: Index = serde_json::from_str(&text)
        .map_err(|e| invalid_file(index, &format!("is no index: {e}")))?;
    let mut by_file: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (tensor, file) in &parsed.weight_map {
        // A path could point outside the folder.
        let plain = Path::new(file).file_name().is_some_and(|name| name == file.as_str());
        if !plain || !file.ends_with(".safetensors") {
            let why = format!(
                "places tensor `{}` in \"{}\", expected the plain name of a .safetensors file",
                tensor.escape_debug(),
                file.escape_debug()
            );
            return Err(invalid_file(index, &why));
        }
        by_file.entry(file).or_default().insert(tensor.clone());
    }
    by_file
        .into_iter()
        .map(|(file, reserved)| {
            let path = folder.join(file);
            if !regular(&path)? {
                return Err(invalid_file(index, &format!("names \"{file}\", which is missing")));
            }
            Ok(Shard { path, reserved: Some(reserved) })
        })
        .collect()
}

/// Returns the files of a model that are needed to copy it: configuration, weights, tokenizer and
/// template, or the GGUF file.
///
/// # Errors
/// As [`Model::load`](crate::Model::load), except errors in the weights, which are not read.
pub fn files_of(path: &Path) -> Result<Vec<PathBuf>> {
    match Layout::of(path)? {
        Layout::Gguf(file) => Ok(vec![file]),
        Layout::Folder { config, shards } => {
            let mut files = vec![config];
            if shards.iter().any(|shard| shard.reserved.is_some()) {
                files.push(path.join(INDEX));
            }
            files.extend(shards.into_iter().map(|shard| shard.path));
            for name in companions() {
                let file = path.join(name);
                if regular(&file)? {
                    files.push(file);
                }
            }
            Ok(files)
        }
    }
}

/// Returns whether `path` is a regular file. Any other existing file is an error, because reading a
/// pipe could block forever.
fn regular(path: &Path) -> Result<bool> {
    match std::fs::metadata(path) {
        Ok(meta) if meta.is_file() => Ok(true),
        Ok(_) => Err(invalid_file(path, "is not a regular file")),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => match path.symlink_metadata() {
            Ok(_) => Err(invalid_file(path, "is a broken symbolic link")),
            Err(_) => Ok(false),
        },
        Err(e) => Err(EngineError::io(path, e)),
    }
}

fn any_with_extension(folder: &Path, extension: &str) -> bool {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|e| e.path()).any(|p| p.extension().is_some_and(|e| e == extension))
}

pub(crate) fn invalid_file(path: &Path, why: &str) -> EngineError {
    EngineError::input(format!("{}: {why}", path.display()))
}

/// Fills `out` with the next elements of `file`, which are stored as `kind`.
pub(crate) fn read_as_f32(
    file: &mut impl Read,
    path: &Path,
    kind: GgmlDType,
    out: &mut [f32],
) -> Result<()> {
    /// Elements read at a time: whole blocks of every format, at most 1 MiB.
    const CHUNK: usize = 1 << 18;
    let bytes_of = |count: usize| count / kind.block_size() * kind.type_size();
    let mut buffer = vec![0; bytes_of(out.len().min(CHUNK))];
    for out in out.chunks_mut(CHUNK) {
        let bytes = &mut buffer[..bytes_of(out.len())];
        file.read_exact(bytes).map_err(|e| EngineError::io(path, e))?;
        dequantize_blocks(kind, bytes, out)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_saved_model_has_its_templates_in_one_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        std::fs::create_dir(path("additional_chat_templates")).unwrap();
        std::fs::write(path(TOOL_TEMPLATE), "tools").unwrap();
        std::fs::write(path("chat_template.jinja"), "plain").unwrap();
        std::fs::write(path("tokenizer_config.json"), r#"{"eos_token": "</s>"}"#).unwrap();
        join_templates(folder.path()).unwrap();
        let names = std::fs::read_dir(folder.path()).unwrap().map(|e| e.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["tokenizer_config.json"]);
        let config = std::fs::read_to_string(path("tokenizer_config.json")).unwrap();
        let config: Value = serde_json::from_str(&config).unwrap();
        assert_eq!(config["eos_token"], "</s>");
        assert_eq!(config["chat_template"][1], json!({"name": "tool_use", "template": "tools"}));
    }
}
