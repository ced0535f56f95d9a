//! Check that a model with vision gets the images that a row names or marks.

use fleetune_images::formats::is_image_file;
use serde_json::{Map, Value};

use super::Finding;
use crate::chat::conversation::Message;
use crate::chat::images::IMAGE_MARK;
use crate::chat::question::Question;
use crate::format::Sample;
use crate::rows::image_cells::DATA_URL;
use crate::rows::image_columns::items;

/// Longest text that is taken for a path.
const PATH_BYTES_MAX: usize = 1024;

/// Returns the first column with an image, and the text that shows this: a path, or [`DATA_URL`].
pub(super) fn named_image(row: &Map<String, Value>) -> Option<(String, String)> {
    row.iter().find_map(|(column, cell)| {
        let item = items(cell).first()?;
        let name = match item.get("path").unwrap_or(item) {
            // `datasets` stores an image without a file in this form.
            Value::Null if item.get("bytes").is_some() => DATA_URL,
            Value::String(text) if text.starts_with(DATA_URL) => DATA_URL,
            // No URL is fetched, so no key could show it.
            Value::String(text) if text.contains("://") => return None,
            Value::String(text) if text.len() <= PATH_BYTES_MAX && is_image_file(text) => {
                text.as_str()
            }
            _ => return None,
        };
        Some((column.clone(), name.to_owned()))
    })
}

/// Checks a sample whose row has this [`named_image`]. A name that the sample reads as text is no fault.
pub(super) fn check(sample: &Sample, named: Option<(String, String)>) -> Option<Finding> {
    let (texts, has_images): (Vec<&str>, bool) = match sample {
        Sample::Chat { conversation, .. } | Sample::Prompt(Question::Chat(conversation)) => {
            let texts = conversation.messages.iter().filter_map(Message::content);
            (texts.collect(), conversation.has_images())
        }
        Sample::Text { prompt, completion } | Sample::Literal { prompt, completion, .. } => {
            (vec![prompt.as_str(), completion.as_str()], false)
        }
        Sample::Plain(text) => (vec![text.as_str()], false),
        Sample::Prompt(question) => (vec![question.text()], false),
        Sample::Tokens(_) | Sample::Answered(_) => return None,
    };
    let has = |part: &str| texts.iter().any(|text| text.contains(part));
    let unshown = named.filter(|(_, name)| !has_images && !has(name)).map(|(column, _)| column);
    // XML closes its elements. HTML never closes `<img>`, but Qwen-VL does so after a path.
    if !has_images && has(IMAGE_MARK) && !has("</image>") {
        Some(unshown.map_or(Finding::ImageMark(IMAGE_MARK), Finding::UnshownColumn))
    } else if !has_images && has("<img>") && has("</img>") {
        Some(Finding::ImageMark("<img>"))
    } else if has_images && has("<bbox>") && !has("</bbox>") {
        Some(Finding::BoxMark)
    } else {
        unshown.map(Finding::UnshownFile)
    }
}
