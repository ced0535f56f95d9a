//! `content` of a message as a list of parts: the reader of a row's list, and the writer of a template's.
//!
//! Texts that follow each other are one part, joined without a separator. Given apart, Gemma's
//! templates would trim each, so that words run together, and LLaVA's would read only the first.

use fleetune_images::image::Image;
use serde_json::{Value, json};

use super::media;
use crate::values::{abbreviate, is_blank};

/// `type` of parts that contain text, in OpenAI's APIs.
const TEXT_PARTS: [&str; 3] = ["text", "input_text", "output_text"];
/// Keys that hold the image of a part, beside those that name an image.
const SOURCE_KEYS: [&str; 4] = ["url", "path", "base64", "value"];

/// Reader of the value with which a part gives its image.
pub(super) type ImageReader = fn(&Value) -> Result<Image, String>;

/// Place of an image in a message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ImagePart {
    /// Bytes of the message's text before it.
    pub(crate) at: usize,
    /// `None` until a column of the row gives it.
    pub(crate) image: Option<Image>,
}

/// Parts of a message's `content`.
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// Parts of the type `thinking` or `reasoning`; empty if there are none.
    pub(crate) thought: String,
    pub(crate) text: String,
    pub(crate) images: Vec<ImagePart>,
}

impl Content {
    /// Reads a string or a list of parts. Only a message that `is_answer` can have a thought.
    pub(super) fn read(
        content: &Value,
        is_answer: bool,
        read_image: ImageReader,
    ) -> Result<Self, String> {
        let parts = match content {
            Value::String(_) => std::slice::from_ref(content),
            Value::Array(parts) => parts,
            other => return Err(format!("has content {}, expected text", abbreviate(other))),
        };
        let mut read = Self::default();
        for part in parts {
            let kind = part["type"].as_str().unwrap_or(TEXT_PARTS[0]);
            let medium = medium_of(part);
            match (medium, text_of(part)) {
                (None, Some(part)) if TEXT_PARTS.contains(&kind) => read.text.push_str(part),
                (None, _) if kind == "thinking" && is_answer => {
                    let thinking = Self::read(&part["thinking"], false, read_image)?;
                    read.thought.push_str(&thinking.text);
                    read.images.extend(thinking.images);
                }
                (None, Some(part)) if kind == "reasoning" && is_answer => {
                    read.thought.push_str(part);
                }
                (None, _) if kind == "tool_call" => {
                    return Err("has a call as a part of `content`; give it in `tool_calls`".into());
                }
                (Some(media::IMAGE), text) => {
                    let image = source_of(part).map(read_image).transpose();
                    let image =
                        image.map_err(|why| format!("has an image that cannot be used: {why}"))?;
                    read.images.push(ImagePart { at: read.text.len(), image });
                    read.text.extend(text);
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

/// Returns the number of images in a message's `content`, without reading them.
pub(super) fn count_images(content: &Value) -> usize {
    let parts = content.as_array().into_iter().flatten();
    parts.filter(|part| medium_of(part) == Some(media::IMAGE)).count()
}

/// Returns the list for a template, with an image between each two `texts`. Empty texts are left
/// out, because SmolVLM's and Mistral's templates look at the first part.
pub(crate) fn parts_around_images(texts: &[String]) -> Value {
    let mut parts = Vec::new();
    for (i, text) in texts.iter().enumerate() {
        if i > 0 {
            parts.push(json!({"type": "image"}));
        }
        if !text.is_empty() {
            parts.push(json!({"type": "text", "text": text}));
        }
    }
    parts.into()
}

/// Returns the text of a part. LLaMA-Factory's parts have a `type`, and any content as `value`.
fn text_of(part: &Value) -> Option<&str> {
    let value =
        || part["value"].as_str().filter(|_| part["type"].is_string() && medium_of(part).is_none());
    part.as_str().or_else(|| part["text"].as_str()).or_else(value)
}

fn medium_of(part: &Value) -> Option<&'static str> {
    let named = part["type"].as_str().and_then(media::named);
    named.or_else(|| media::key_of(part).map(|(_, kind)| kind))
}

/// Returns the value with which a part gives its own image. OpenAI's chat API wraps it in `{"url": …}`.
fn source_of(part: &Value) -> Option<&Value> {
    let named = media::key_of(part).map(|(key, _)| key);
    let mut values = named.into_iter().chain(SOURCE_KEYS).map(|key| &part[key]);
    let source = values.find(|value| !is_blank(value))?;
    Some(source.get("url").unwrap_or(source)).filter(|value| !is_blank(value))
}
