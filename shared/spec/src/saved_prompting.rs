//! Encoding of `prompt_format.json`, and of its copy in a GGUF file.
//!
//! In the chat style, an absent `plain_prompts` means `true` in a file of version 0.4.0, and `false`
//! in one of 0.5.0. So the key is always written, and older files get it when they are read.

use serde_json::{Value, json};

use crate::recipe::{PromptStyle, Prompting};

const PLAIN: &str = "plain_prompts";
/// Key by which a merge or an export keeps [`SavedPrompting::is_guess`].
const GUESSED: &str = "plain_prompts_guessed";
const TEXT_TOKENS: &str = "text_tokens";
const TOOLS: &str = "tools";
/// Keys that 0.4.0 did not write.
const LATER_KEYS: [&str; 4] = ["classes", "class_names", "list_answers", "shorten_prompts_to"];

/// The way of asking that a result has saved.
#[derive(Clone, Debug, Default)]
pub struct SavedPrompting {
    /// Keys of the format.
    pub keys: Prompting,
    /// `true` if `plain_prompts` is set only because nothing shows a later version than 0.4.0.
    pub is_guess: bool,
    /// Special tokens that the model has learned as part of a text. Up to 0.5.0 there were none.
    pub text_tokens: Vec<String>,
    /// Schemas of the tools that its training offered. The list is empty if only rows had tools, and
    /// absent if nothing had any. Up to 0.8.0 it was always absent.
    pub tools: Option<Vec<Value>>,
}

impl SavedPrompting {
    /// Decodes a file of any release. `has_hashes` says whether the hashes of trained prompts lie
    /// beside it.
    ///
    /// # Errors
    /// If a key has a value that this version does not know.
    pub fn of_json(mut saved: Value, has_hashes: bool) -> serde_json::Result<Self> {
        Self::complete(&mut saved, has_hashes);
        let is_guess = saved[PLAIN] == true && saved[GUESSED] == true;
        let listed: Option<Vec<String>> = serde_json::from_value(saved[TEXT_TOKENS].clone())?;
        let text_tokens = listed.unwrap_or_default();
        let tools = serde_json::from_value(saved[TOOLS].clone())?;
        Ok(Self { keys: serde_json::from_value(saved)?, is_guess, text_tokens, tools })
    }

    /// Returns the schemas of the tools that its training offered.
    #[must_use]
    pub fn tool_schemas(&self) -> &[Value] {
        self.tools.as_deref().unwrap_or_default()
    }

    /// Returns whether the content of a file has [`Self::tool_schemas`].
    ///
    /// # Errors
    /// If it is not JSON, or as [`Self::of_json`].
    pub fn has_tool_schemas(file: &[u8]) -> serde_json::Result<bool> {
        let saved = Self::of_json(serde_json::from_slice(file)?, false)?;
        Ok(!saved.tool_schemas().is_empty())
    }

    /// Adds the keys that the file of an earlier release lacks. Returns whether it lacked any.
    pub fn complete(saved: &mut Value, has_hashes: bool) -> bool {
        if saved["style"] != "chat" || saved.get(PLAIN).is_some() {
            return false;
        }
        let is_later = has_hashes || LATER_KEYS.iter().any(|key| saved.get(*key).is_some());
        saved[PLAIN] = Value::Bool(!is_later);
        if !is_later {
            saved[GUESSED] = true.into();
        }
        true
    }

    /// Returns the content of the file. The scheduler knows the usual one by its hash.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut saved = json!(self.keys);
        if self.keys.style == Some(PromptStyle::Chat) {
            saved[PLAIN] = self.keys.plain_prompts.into();
        }
        if self.is_guess {
            saved[GUESSED] = true.into();
        }
        if !self.text_tokens.is_empty() {
            saved[TEXT_TOKENS] = json!(self.text_tokens);
        }
        if let Some(tools) = &self.tools {
            saved[TOOLS] = json!(tools);
        }
        saved
    }

    /// Takes the text tokens of `earlier`, unless it lists its own.
    pub fn inherit_text_tokens(&mut self, earlier: &Self) {
        if self.text_tokens.is_empty() {
            self.text_tokens.clone_from(&earlier.text_tokens);
        }
    }

    /// Applies [`Prompting::over`]. A guess is inherited with its style.
    #[must_use]
    pub fn over(mut self, earlier: &Self) -> Self {
        self.inherit_text_tokens(earlier);
        let is_guess = self.is_guess || (self.keys.style.is_none() && earlier.is_guess);
        let tools = self.tools.or_else(|| earlier.tools.clone());
        Self { keys: self.keys.over(&earlier.keys), is_guess, text_tokens: self.text_tokens, tools }
    }
}
