//! Names of the files of a model's format.

use std::path::Path;

use fleetune_spec::InputSlot;
pub use fleetune_spec::model_files::{FORMAT_FILES, PROMPTING, TOOL_TEMPLATE};
pub(crate) use fleetune_spec::model_files::{
    GENERATION, PROCESSOR_FILES, SPECIALS, TEMPLATE, TOKENIZER_CONFIG as CONFIG, VOCABULARY,
    VOCABULARY_FILES,
};
use serde_json::{Value, json};

use crate::{BasicError, Result, file};

/// A recipe's `chat_template_path` among the files of a job's `init_adapter`, whose template it replaces.
pub const RECIPE_TEMPLATE: &str = InputSlot::TEMPLATE_FILE;
/// Name of the template for conversations with tools in transformers.
pub(crate) const TOOL_USE: &str = "tool_use";

/// Maximum size of `tokenizer_config.json`.
pub const CONFIG_BYTES_MAX: u64 = 16 << 20;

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
pub fn json(path: &Path) -> Result<Value> {
    match file::text_if_any(path, CONFIG_BYTES_MAX)? {
        None => Ok(Value::Null),
        Some(text) => serde_json::from_str(&text)
            .map_err(|e| BasicError::input(format!("{}: {e}", path.display()))),
    }
}

/// Returns the value of `chat_template` in `tokenizer_config.json`.
#[must_use]
pub fn joined_templates(default: &str, tools: Option<&str>) -> Value {
    match tools {
        None => default.into(),
        Some(tools) => json!([
            {"name": "default", "template": default},
            {"name": TOOL_USE, "template": tools},
        ]),
    }
}
