//! A tokenizer as Hugging Face stores it: `tokenizer.json` with `tokenizer_config.json`, `special_tokens_map.json`,
//! `generation_config.json` and `chat_template.jinja` beside it, of which only the first must exist. Of further
//! templates, the one for tools is read. Multimodal models may keep their template in the files of their processor.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use fleetune_spec::model_spec;
use fleetune_spec::recipe::Prompting;
use serde_json::Value;
use tokenizers::AddedToken;

use super::files::{
    CONFIG, CONFIG_BYTES_MAX, GENERATION, PROCESSOR_FILES, RECIPE_TEMPLATE, SPECIALS, TEMPLATE,
    TOOL_TEMPLATE, TOOL_USE, VOCABULARY, json,
};
use super::{
    ImageFormat, TEMPLATE_BYTES_MAX, Tokenizer, TokenizerConfig, file, prompt_file, to_error,
};
use crate::{BasicError, Result};

/// Maximum size of `tokenizer.json`.
pub const TOKENIZER_BYTES_MAX: u64 = 512 << 20;
const NAMES: [&str; 4] = ["bos_token", "eos_token", "pad_token", "unk_token"];
/// Default of transformers' `GPT2Tokenizer` for all [`NAMES`] but `pad_token`.
const GPT2_TOKEN: &str = "<|endoftext|>";
/// Keys of lists of further special tokens, in older and newer versions of transformers.
const MORE_NAMES: [&str; 2] = ["additional_special_tokens", "extra_special_tokens"];

/// Way to a `tokenizer.json` for a model that has its tokenizer in another form.
pub(crate) const CONVERT_TOKENIZER: &str = "for a tokenizer.model or vocab.json, transformers writes one with \
    `AutoTokenizer.from_pretrained(FOLDER).save_pretrained(FOLDER)`; for Mistral's tekken.json, copy the \
    tokenizer files of a release of the model in transformers' format into its folder";

pub(super) fn load(folder: &Path) -> Result<Tokenizer> {
    load_with(folder, tokenizer_config(folder)?)
}

fn load_with(folder: &Path, configured: TokenizerConfig) -> Result<Tokenizer> {
    let path = folder.join(VOCABULARY);
    let (inner, hash) = vocabulary(&path)?.ok_or_else(|| {
        BasicError::input(format!("{}: no tokenizer.json; {CONVERT_TOKENIZER}", folder.display()))
    })?;
    let tokenizer =
        Tokenizer { file_hash: Some(hash), ..Tokenizer::new(inner, &path, configured)? };
    Ok(tokenizer.with_image_format(ImageFormat::of_model(folder)))
}

/// Reads and hashes a `tokenizer.json`, if it exists.
fn vocabulary(path: &Path) -> Result<Option<(tokenizers::Tokenizer, blake3::Hash)>> {
    let Some(text) = file::verbatim_if_any(path, TOKENIZER_BYTES_MAX)? else { return Ok(None) };
    let inner = super::parse::parse(&text).map_err(|e| to_error(path, e))?;
    Ok(Some((inner, blake3::hash(text.as_bytes()))))
}

impl Tokenizer {
    /// Loads a tokenizer without the tokens that only its configuration lists.
    pub(crate) fn load_without_listed_tokens(model: &Path) -> Result<Self> {
        if !model.is_dir() {
            return Self::load(model);
        }
        load_with(model, TokenizerConfig { listed: Vec::new(), ..tokenizer_config(model)? })
    }

    /// Returns what `AutoTokenizer` makes of an adapter's folder. This tokenizer, the base's,
    /// provides what the folder lacks.
    pub(crate) fn of_adapter(&self, folder: &Path) -> Result<Self> {
        let own = self.image_format.of_adapter(folder);
        let image_format = own.map_or_else(|| Arc::clone(&self.image_format), Arc::new);
        Ok(Self { image_format, ..self.of_adapter_text(folder)? })
    }

    fn of_adapter_text(&self, folder: &Path) -> Result<Self> {
        let mut configured = tokenizer_config(folder)?;
        let of_recipe = folder.join(RECIPE_TEMPLATE);
        if let Some(text) = file::verbatim_if_any(&of_recipe, TEMPLATE_BYTES_MAX)? {
            (configured.chat_template, configured.tool_template) = (Some((text, of_recipe)), None);
        }
        let is_own = |(own, _): &(String, _)| self.chat_template().is_none_or(|(it, _)| it != own);
        if !configured.chat_template.as_ref().is_some_and(is_own) {
            configured.chat_template.clone_from(&self.chat_template);
            configured.tool_template =
                configured.tool_template.or_else(|| self.tool_template.clone());
            // Another template may mark its turns with them.
            Arc::make_mut(&mut configured.prompting).inherit_text_tokens(&self.prompting);
        }
        let path = folder.join(VOCABULARY);
        let (inner, path, file_hash) = match vocabulary(&path)? {
            Some((inner, hash)) => (inner, path, Some(hash)),
            None if configured.names_tokens() => {
                ((*self.inner).clone(), self.path.clone(), self.file_hash)
            }
            None => {
                let TokenizerConfig { chat_template, tool_template, prompting, .. } = configured;
                let mut shared = Self { chat_template, tool_template, prompting, ..self.clone() };
                return shared.find_specials().map(|()| shared);
            }
        };
        if configured.names.is_empty() {
            configured.names.clone_from(&self.template_names);
        }
        configured.stop_ids.extend(&self.stop_ids);
        configured.add_bos = path == self.path && !self.prefix_ids.is_empty();
        let adapter_folder = Some(folder.to_owned());
        Ok(Self { file_hash, adapter_folder, ..Self::new(inner, &path, configured)? })
    }
}

fn tokenizer_config(folder: &Path) -> Result<TokenizerConfig> {
    let config_path = folder.join(CONFIG);
    let mut config = json(&config_path)?;
    let map = json(&folder.join(SPECIALS))?;
    let generation = json(&folder.join(GENERATION))?;
    let mut configured = TokenizerConfig::default();
    name_implied_tokens(folder, &mut config)?;
    for name in NAMES {
        if let Some(text) = token_text(&config[name]).or_else(|| token_text(&map[name])) {
            configured.names.push((name.to_owned(), text.to_owned()));
        }
    }
    let ids = &generation["eos_token_id"];
    let ids = ids.as_array().map_or(std::slice::from_ref(ids), Vec::as_slice);
    let ids = ids.iter().filter_map(Value::as_u64);
    configured.stop_ids.extend(ids.filter_map(|id| u32::try_from(id).ok()));
    for list in [&config, &map].iter().flat_map(|file| MORE_NAMES.map(|name| &file[name])) {
        let tokens = list.as_array().into_iter().flatten().filter_map(token_text);
        configured.specials.extend(tokens.map(str::to_owned));
    }
    configured.listed = listed_tokens(&config["added_tokens_decoder"]);
    let special = configured.listed.iter().filter(|token| token.special);
    configured.specials.extend(special.map(|token| token.content.clone()));

    let template_path = folder.join(TEMPLATE);
    if let Some(text) = file::verbatim_if_any(&template_path, TEMPLATE_BYTES_MAX)? {
        configured.chat_template = Some((text, template_path));
        let path = folder.join(TOOL_TEMPLATE);
        let text = file::verbatim_if_any(&path, TEMPLATE_BYTES_MAX)?;
        configured.tool_template = text.map(|text| (text, path));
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
        configured.chat_template = template(templates).map(of_file);
        configured.tool_template = named(templates, TOOL_USE).map(of_file);
    }
    Ok(configured.with_prompting(prompt_file::of_folder(folder)?))
}

/// Adds the special tokens that follow only from the model in `folder` to its tokenizer's `config`,
/// and returns whether there are any. GPT-2's files name neither a class of tokenizer nor a token.
pub(crate) fn name_implied_tokens(folder: &Path, config: &mut Value) -> Result<bool> {
    let takes_keys = config.is_object() || config.is_null();
    if !takes_keys || !config["tokenizer_class"].is_null() || !is_gpt2(folder)? {
        return Ok(false);
    }
    let (map, mut has_added) = (json(&folder.join(SPECIALS))?, false);
    for name in NAMES {
        if name != "pad_token" && config[name].is_null() && map[name].is_null() {
            config[name] = GPT2_TOKEN.into();
            has_added = true;
        }
    }
    Ok(has_added)
}

/// Returns whether `folder` has the configuration of a GPT-2. Loading the model reports invalid JSON.
fn is_gpt2(folder: &Path) -> Result<bool> {
    let path = folder.join(model_spec::CONFIG);
    let Some(text) = file::verbatim_if_any(&path, CONFIG_BYTES_MAX)? else { return Ok(false) };
    Ok(model_spec::object(&text).is_ok_and(|keys| Value::Object(keys)["model_type"] == "gpt2"))
}

/// Reads the way of asking that a folder has saved, without its tokenizer.
///
/// # Errors
/// If the file is damaged.
pub fn saved_prompting(folder: &Path) -> Result<Prompting> {
    Ok(prompt_file::of_folder(folder)?.unwrap_or_default().keys)
}

/// Returns the tokens of `added_tokens_decoder` in the order of their ids.
fn listed_tokens(decoder: &Value) -> Vec<AddedToken> {
    let read = |(id, token): (&String, &Value)| {
        let is = |flag: &str| token[flag] == true;
        let added = AddedToken::from(token_text(token)?, is("special"))
            .single_word(is("single_word"))
            .lstrip(is("lstrip"))
            .rstrip(is("rstrip"))
            .normalized(token["normalized"].as_bool().unwrap_or(!is("special")));
        Some((id.parse::<u32>().ok()?, added))
    };
    let tokens = decoder.as_object().into_iter().flatten().filter_map(read);
    BTreeMap::from_iter(tokens).into_values().collect()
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
