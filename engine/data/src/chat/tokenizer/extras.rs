//! Settings that a folder or a GGUF file has beside a vocabulary.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_spec::recipe::Prompting;
use serde_json::Value;
use tokenizers::AddedToken;

use super::defaults;
use crate::{BasicError, Result};

/// Information from a tokenizer's source in addition to the vocabulary.
#[derive(Debug, Default)]
pub(super) struct Extras {
    /// `bos_token`, `eos_token`, `pad_token`, `unk_token` and their texts.
    pub(super) names: Vec<(String, String)>,
    pub(super) stop_ids: Vec<u32>,
    /// Further tokens that are special even if the vocabulary does not mark them.
    pub(super) specials: Vec<String>,
    pub(super) chat_template: Option<(String, PathBuf)>,
    pub(super) tool_template: Option<(String, PathBuf)>,
    /// `true` if plain text begins with BOS according to a setting outside a post-processor.
    pub(super) add_bos: bool,
    /// Added tokens of the configuration in the order of their ids. The vocabulary can lack them.
    pub(super) listed: Vec<AddedToken>,
    pub(super) prompting: Arc<Prompting>,
}

impl Extras {
    /// Takes the content of `prompt_format.json` unless it is null. It replaces the defaults in the templates.
    pub(super) fn with_prompting(mut self, saved: Value, path: &Path) -> Result<Self> {
        if saved.is_null() {
            return Ok(self);
        }
        self.prompting = Arc::new(serde_json::from_value(saved).map_err(|error| {
            BasicError::input(format!(
                "{}: prompt format: {error}; correct it, or upgrade if a later version wrote it",
                path.display()
            ))
        })?);
        for (source, _) in self.chat_template.iter_mut().chain(&mut self.tool_template) {
            defaults::remove(source);
        }
        Ok(self)
    }

    /// Returns whether the settings can change a vocabulary or the roles of its tokens.
    pub(super) fn names_tokens(&self) -> bool {
        self.names.len() + self.stop_ids.len() + self.specials.len() + self.listed.len() > 0
    }
}
