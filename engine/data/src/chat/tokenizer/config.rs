//! Settings that a folder or a GGUF file has beside a vocabulary.

use fleetune_spec::saved_prompting::SavedPrompting;
use std::path::PathBuf;
use std::sync::Arc;

use tokenizers::AddedToken;

use super::defaults;

/// Information from a tokenizer's source in addition to the vocabulary.
#[derive(Debug, Default)]
pub(super) struct TokenizerConfig {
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
    pub(super) prompting: Arc<SavedPrompting>,
}

impl TokenizerConfig {
    /// Takes the content of `prompt_format.json`, if any. It replaces the defaults in the templates.
    pub(super) fn with_prompting(mut self, saved: Option<SavedPrompting>) -> Self {
        let Some(saved) = saved else { return self };
        self.prompting = Arc::new(saved);
        for (source, _) in self.chat_template.iter_mut().chain(&mut self.tool_template) {
            defaults::remove(source);
        }
        self
    }

    /// Returns whether the settings can change a vocabulary or the roles of its tokens.
    pub(super) fn names_tokens(&self) -> bool {
        self.names.len() + self.stop_ids.len() + self.specials.len() + self.listed.len() > 0
    }
}
