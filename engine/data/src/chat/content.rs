//! `content` of a message as a list of parts: the reader of a row's list, and the writer of a template's.
//!
//! Texts that follow each other are one part, joined without a separator. Given apart, Gemma's
//! templates would trim each, so that words run together, and LLaVA's would read only the first.

use serde_json::{Value, json};

use super::media;
use crate::values::abbreviate;

/// `type` of parts that contain text, in OpenAI's APIs.
const TEXT_PARTS: [&str; 3] = ["text", "input_text", "output_text"];

/// Parts of a message's `content`.
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// Mistral's parts of the type `thinking`; empty if there are none.
    pub(crate) thought: String,
    pub(crate) text: String,
}

impl Content {
    /// Reads a string or a list of parts. Only a message that `is_answer` can have a thought.
    pub(super) fn read(content: &Value, is_answer: bool) -> Result<Self, String> {
        let parts = match content {
            Value::String(_) => std::slice::from_ref(content),
            Value::Array(parts) => parts,
            other => return Err(format!("has content {}, expected text", abbreviate(other))),
        };
        let mut read = Self::default();
        for part in parts {
            let kind = part["type"].as_str().unwrap_or(TEXT_PARTS[0]);
            let medium = media::named(kind).or_else(|| media::key_of(part).map(|(_, kind)| kind));
            match (medium, part.as_str().or_else(|| part["text"].as_str())) {
                (None, Some(part)) if TEXT_PARTS.contains(&kind) => read.text.push_str(part),
                (None, _) if kind == "thinking" && is_answer => {
                    read.thought.push_str(&Self::read(&part["thinking"], false)?.text);
                }
                _ => {
                    return Err(format!(
                        "has a part of `content` that is not text but {}; {}, so leave it out",
                        medium.map_or_else(|| abbreviate(part), str::to_owned),
                        media::ONLY_TEXT
                    ));
                }
            }
        }
        Ok(read)
    }

    /// Returns the list for a template that reads parts.
    pub(crate) fn into_parts(self) -> Value {
        let text = json!({"type": "text", "text": self.text});
        if self.thought.is_empty() {
            return json!([text]);
        }
        json!([{"type": "thinking", "thinking": self.thought}, text])
    }
}
