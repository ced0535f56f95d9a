//! Chunks of a row or a prompt, which the SDK sends as protobuf or as JSON.

use fleetune_shared::loop_commands::images::LoopImage;

use crate::error::{Error, Result};

/// Part of a `ModelInput`.
pub(super) enum Part {
    Text(Vec<i64>),
    Image {
        base64: String,
        expected_tokens: Option<i64>,
    },
    /// Path or URL of an image.
    AssetPointer,
    /// Audio, or a kind of a later SDK.
    Other,
}

/// Returns the tokens of the text, and appends the images to `images` as those of `row`.
pub(super) fn read(
    parts: impl IntoIterator<Item = Result<Part>>,
    row: usize,
    images: &mut Vec<LoopImage>,
) -> Result<Vec<u32>> {
    let mut tokens = Vec::new();
    for part in parts {
        match part? {
            Part::Text(ids) => {
                for id in ids {
                    tokens.push(token_id(id)?);
                }
            }
            Part::Image { base64, expected_tokens } => {
                let expected_tokens = expected_tokens.map(token_count).transpose()?;
                images.push(LoopImage { row, after_tokens: tokens.len(), base64, expected_tokens });
            }
            Part::AssetPointer => {
                let advice = "it opens no path and no URL, so send the file as an `ImageChunk`";
                return Err(Error::unsupported("`ImageAssetPointerChunk`", advice));
            }
            Part::Other => {
                let advice = "send only `EncodedTextChunk` and `ImageChunk`";
                return Err(Error::unsupported("audio and other kinds of chunks", advice));
            }
        }
    }
    Ok(tokens)
}

fn token_count(count: i64) -> Result<usize> {
    usize::try_from(count)
        .map_err(|_| Error::refused(format!("`expected_tokens` is {count}, expected at least 1")))
}

pub(super) fn token_id(id: i64) -> Result<u32> {
    u32::try_from(id).map_err(|_| {
        Error::refused(format!("found the token {id}, expected one of the vocabulary"))
    })
}
