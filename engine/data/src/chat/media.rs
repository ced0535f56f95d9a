//! Names of images, audio and video in rows and messages. Media that do not reach the model are refused, because an
//! answer about what it cannot see would teach it to invent one.

use serde_json::Value;

use crate::values::is_blank;

/// Advice at the end of each refusal.
pub(crate) const ONLY_TEXT: &str = "only text and images are supported";
/// Kind of [`named`] for images.
pub(crate) const IMAGE: &str = "an image";

/// Returns the kind of media that a column, a key or the `type` of a part names.
pub(crate) fn named(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("input_").unwrap_or(&name);
    let name = name.strip_suffix('s').unwrap_or(name);
    let forms = ["_url", "_path", "_file"];
    match forms.iter().find_map(|form| name.strip_suffix(form)).unwrap_or(name) {
        "image" | "pixel_value" => Some(IMAGE),
        "audio" => Some("audio"),
        "video" => Some("a video"),
        _ => None,
    }
}

/// Returns the first key of an object that holds media, with their kind.
pub(crate) fn key_of(object: &Value) -> Option<(&str, &'static str)> {
    let is_empty = |value: &Value| is_blank(value) || value.as_array().is_some_and(Vec::is_empty);
    let mut keys = object.as_object()?.iter().filter(|(_, value)| !is_empty(value));
    keys.find_map(|(key, _)| Some((key.as_str(), named(key)?)))
}

/// Refuses the messages of the list `name` if one has media beside its `content`.
pub(crate) fn check_messages(name: &str, messages: &[Value]) -> Result<(), String> {
    match messages.iter().enumerate().find_map(|(i, message)| Some((i, key_of(message)?))) {
        Some((i, (key, IMAGE))) => Err(format!(
            "`{name}[{i}]` has an image as `{key}`; give it as a part of `content` instead"
        )),
        Some((i, (key, kind))) => {
            Err(format!("`{name}[{i}]` has {kind} as `{key}`; {ONLY_TEXT}, so leave it out"))
        }
        None => Ok(()),
    }
}
