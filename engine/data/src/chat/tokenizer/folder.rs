//! A tokenizer as Hugging Face stores it: `tokenizer.json` with `tokenizer_config.json`, `special_tokens_map.json`,
//! `generation_config.json` and `chat_template.jinja` beside it, of which only the first must exist. Of further
//! templates, the one for tools is read. Multimodal models may keep their template in the files of their processor.

use std::path::Path;

use serde_json::Value;

use super::{Extras, TEMPLATE_BYTES_MAX, Tokenizer, file, to_error};
use crate::{BasicError, Result};

/// Template for conversations with tools, where transformers keeps it beside `chat_template.jinja`.
pub const TOOL_TEMPLATE: &str = "additional_chat_templates/tool_use.jinja";

const TOKENIZER_BYTES_MAX: u64 = 512 << 20;
const CONFIG_BYTES_MAX: u64 = 16 << 20;
const NAMES: [&str; 4] = ["bos_token", "eos_token", "pad_token", "unk_token"];
/// Keys of lists of further special tokens, in older and newer versions of transformers.
const MORE_NAMES: [&str; 2] = ["additional_special_tokens", "extra_special_tokens"];
/// Name of the template for conversations with tools in transformers.
const TOOL_USE: &str = "tool_use";
/// Files of a processor that can hold `chat_template`.
const PROCESSOR_FILES: [&str; 2] = ["chat_template.json", "processor_config.json"];

pub(super) fn load(folder: &Path) -> Result<Tokenizer> {
    let path = folder.join("tokenizer.json");
    if !path.exists() {
        return Err(BasicError::input(format!(
            "{}: no tokenizer.json; convert the model's tokenizer to the fast format, or give a folder that has one",
            folder.display()
        )));
    }
    let text = file::text(&path, TOKENIZER_BYTES_MAX)?;
    let inner = tokenizers::Tokenizer::from_bytes(text).map_err(|e| to_error(&path, e))?;
    Tokenizer::new(inner, &path, extras(folder)?)
}

fn extras(folder: &Path) -> Result<Extras> {
    let config_path = folder.join("tokenizer_config.json");
    let config = json(&config_path)?;
    let map = json(&folder.join("special_tokens_map.json"))?;
    let generation = json(&folder.join("generation_config.json"))?;
    let mut extras = Extras::default();
    for name in NAMES {
        if let Some(text) = token_text(&config[name]).or_else(|| token_text(&map[name])) {
            extras.names.push((name.to_owned(), text.to_owned()));
        }
    }
    let ids = &generation["eos_token_id"];
    let ids = ids.as_array().map_or(std::slice::from_ref(ids), Vec::as_slice);
    let ids = ids.iter().filter_map(Value::as_u64);
    extras.stop_ids.extend(ids.filter_map(|id| u32::try_from(id).ok()));
    for list in [&config, &map].iter().flat_map(|file| MORE_NAMES.map(|name| &file[name])) {
        let tokens = list.as_array().into_iter().flatten().filter_map(token_text);
        extras.specials.extend(tokens.map(str::to_owned));
    }
    let decoder = config["added_tokens_decoder"].as_object().into_iter().flatten();
    let special = decoder.map(|(_, token)| token).filter(|token| token["special"] == true);
    extras.specials.extend(special.filter_map(token_text).map(str::to_owned));

    let template_path = folder.join("chat_template.jinja");
    if let Some(text) = file::text_if_any(&template_path, TEMPLATE_BYTES_MAX)? {
        extras.chat_template = Some((text, template_path));
        let path = folder.join(TOOL_TEMPLATE);
        let text = file::text_if_any(&path, TEMPLATE_BYTES_MAX)?;
        extras.tool_template = text.map(|text| (text, path));
    } else {
        let (mut file, mut path) = (config, config_path);
        for name in PROCESSOR_FILES {
            if template(&file["chat_template"]).is_none() {
                path = folder.join(name);
                file = json(&path)?;
            }
        }
        let templates = &file["chat_template"];
        let of_file = |text: &str| (text.to_owned(), path.clone());
        extras.chat_template = template(templates).map(of_file);
        extras.tool_template = named(templates, TOOL_USE).map(of_file);
    }
    Ok(extras)
}

fn json(path: &Path) -> Result<Value> {
    match file::text_if_any(path, CONFIG_BYTES_MAX)? {
        None => Ok(Value::Null),
        Some(text) => serde_json::from_str(&text)
            .map_err(|e| BasicError::input(format!("{}: {e}", path.display()))),
    }
}

/// Returns the text of a token, which is a string or an `AddedToken` object.
fn token_text(value: &Value) -> Option<&str> {
    value.as_str().or_else(|| value["content"].as_str())
}

/// Returns a template: a string, or the template named `default` in a list, or else the first of
/// the list.
fn template(value: &Value) -> Option<&str> {
    let first = || value.as_array()?.first()?["template"].as_str();
    value.as_str().or_else(|| named(value, "default")).or_else(first)
}

fn named<'v>(value: &'v Value, name: &str) -> Option<&'v str> {
    let templates = value.as_array()?;
    templates.iter().find(|item| item["name"] == name)?["template"].as_str()
}
