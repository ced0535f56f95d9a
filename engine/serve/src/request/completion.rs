//! Fields of the completions route.

use serde::Deserialize;
use serde_json::Value;

use super::fields::{Fields, missing, wrong};
use crate::error::ApiError;

/// Input of the completions route.
#[derive(Debug)]
pub(crate) struct Completion {
    pub(crate) prompts: Vec<Prompt>,
    /// Whether a text begins with the model's BOS token, if it has one.
    pub(crate) add_special_tokens: bool,
}

#[derive(Debug)]
pub(crate) enum Prompt {
    Text(String),
    Ids(Vec<u32>),
}

impl Completion {
    pub(super) fn read(fields: &mut Fields, name: &'static str) -> Result<Self, ApiError> {
        let value = fields.value(name).ok_or_else(|| missing(name))?;
        let several = || value.as_array()?.iter().map(Prompt::read).collect();
        let prompts = Prompt::read(&value).map(|prompt| vec![prompt]).or_else(several);
        let expected = "a text, a list of token ids, or a list of these";
        Ok(Self {
            prompts: prompts.ok_or_else(|| wrong(name, &value, expected))?,
            add_special_tokens: fields.flag("add_special_tokens")?.unwrap_or(true),
        })
    }
}

impl Prompt {
    fn read(value: &Value) -> Option<Self> {
        match value {
            Value::String(text) => Some(Self::Text(text.clone())),
            other => Vec::deserialize(other).ok().map(Self::Ids),
        }
    }
}
