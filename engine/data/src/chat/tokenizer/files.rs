//! Names of the files of a model's format.

use std::path::Path;

use serde_json::{Value, json};

use crate::{BasicError, Result, file};

pub(crate) const VOCABULARY: &str = "tokenizer.json";
pub(crate) const CONFIG: &str = "tokenizer_config.json";
pub(crate) const SPECIALS: &str = "special_tokens_map.json";
pub(crate) const GENERATION: &str = "generation_config.json";
pub(crate) const TEMPLATE: &str = "chat_template.jinja";
/// The part of a format for which transformers has no file.
pub const PROMPTING: &str = "prompt_format.json";
/// Template for conversations with tools, where transformers keeps it beside `chat_template.jinja`.
pub const TOOL_TEMPLATE: &str = "additional_chat_templates/tool_use.jinja";
/// A recipe's `chat_template_path` among the files of a job's `init_adapter`, whose template it replaces.
pub const RECIPE_TEMPLATE: &str = "recipe_template.jinja";
/// Name of the template for conversations with tools in transformers.
pub(crate) const TOOL_USE: &str = "tool_use";

/// Files that belong to one vocabulary. The last is SentencePiece's, which llama.cpp's converter reads.
pub(crate) const VOCABULARY_FILES: [&str; 5] =
    [VOCABULARY, CONFIG, SPECIALS, "added_tokens.json", "tokenizer.model"];
/// Files of a processor that can hold `chat_template`.
pub(crate) const PROCESSOR_FILES: [&str; 2] = ["chat_template.json", "processor_config.json"];

/// Files of a model or an adapter that belong to its format. Each can be absent.
pub const FORMAT_FILES: &[&str] = &[
    GENERATION,
    VOCABULARY,
    CONFIG,
    SPECIALS,
    VOCABULARY_FILES[3],
    TEMPLATE,
    PROCESSOR_FILES[0],
    TOOL_TEMPLATE,
    VOCABULARY_FILES[4],
    PROCESSOR_FILES[1],
    PROMPTING,
];

const CONFIG_BYTES_MAX: u64 = 16 << 20;

/// Returns the [`FORMAT_FILES`] that a folder has.
///
/// # Errors
/// If the folder cannot be examined.
pub fn format_files_in(folder: &Path) -> Result<Vec<&'static str>> {
    let found = |name: &&'static str| {
        let path = folder.join(name);
        let exists = path.try_exists().map_err(|error| BasicError::io(&path, error));
        exists.map(|exists| exists.then_some(*name)).transpose()
    };
    FORMAT_FILES.iter().filter_map(found).collect()
}

/// Reads a JSON file, or returns null if it does not exist.
pub(crate) fn json(path: &Path) -> Result<Value> {
    match file::text_if_any(path, CONFIG_BYTES_MAX)? {
        None => Ok(Value::Null),
        Some(text) => serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|e| BasicError::input(format!("{}: {e}", path.display()))),
    }
}

/// Returns the value of `chat_template` in `tokenizer_config.json`.
pub(crate) fn joined_templates(default: &str, tools: Option<&str>) -> Value {
    match tools {
        None => default.into(),
        Some(tools) => json!([
            {"name": "default", "template": default},
            {"name": TOOL_USE, "template": tools},
        ]),
    }
}
