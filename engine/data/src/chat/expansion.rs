//! Expansion of the placeholders that a chat template writes for images. Rows and prompts all pass
//! through [`Expansions::expand`], once.
//!
//! The text is expanded before it is tokenised, because Gemma 3's line breaks around an image merge
//! with their neighbours. The tokens of an image are then found by their bytes, never by their id.

use std::ops::Range;
use std::sync::Arc;

use fleetune_images::image::Image;
use fleetune_images::model_image::ModelImage;

use super::guard::Guarded;
use super::template::Rendered;
use super::tokenizer::{Encoded, Tokenizer};
use crate::tokens::{ImageRun, Tokens, append_marked, append_runs};
use crate::{BasicError, Result};

/// Marks that Qwen's templates themselves write around a placeholder.
const OUTER_MARKS: [&str; 2] = ["<|vision_start|>", "<|vision_end|>"];

/// Places of the images in an expanded text, in order.
#[derive(Debug, Default)]
pub(crate) struct Expansions(Vec<Expansion>);

#[derive(Debug)]
struct Expansion {
    image: Arc<ModelImage>,
    /// Bytes of its tokens and marks.
    bytes: Range<usize>,
    /// First byte of each token that gets a row of the image.
    starts: Vec<usize>,
}

impl Expansions {
    /// Replaces each placeholder by the text of its image, and moves the spans. `rendered` then has
    /// no images left to expand.
    ///
    /// # Errors
    /// If the model cannot take an image, or the template has written another number of placeholders.
    pub(crate) fn expand(rendered: &mut Rendered, tokenizer: &Tokenizer) -> Result<Self> {
        let images = std::mem::take(&mut rendered.images);
        if images.is_empty() {
            return Ok(Self::default());
        }
        let processor = tokenizer.image_format().processor()?;
        let placeholder = processor.placeholder();
        let written = std::mem::take(&mut rendered.guarded.text);
        let places = Vec::from_iter(written.match_indices(placeholder).map(|(at, _)| at));
        if places.len() != images.len() {
            return Err(BasicError::input(format!(
                "the number of images is {}, but that of `{placeholder}` in the text of the chat \
                 template is {}; use the template of the model's processor, or give one as \
                 `chat_template_path` that writes it once for each part of the type `image`",
                images.len(),
                places.len()
            )));
        }
        let text = &mut rendered.guarded.text;
        let mut expansions = Vec::with_capacity(images.len());
        // End of each placeholder, and of its expansion.
        let mut ends: Vec<(usize, usize)> = Vec::with_capacity(images.len());
        let mut copied = 0;
        for (i, (at, image)) in places.into_iter().zip(images).enumerate() {
            let image = ModelImage::new(image, Arc::clone(processor))
                .map_err(|why| BasicError::input(format!("image {}: {why}", i + 1)))?;
            text.push_str(&written[copied..at]);
            copied = at + placeholder.len();
            let own = processor.expansion(image.layout());
            let start = text.len();
            let starts = own.match_indices(processor.image_token()).map(|(at, _)| start + at);
            let [open, close] = OUTER_MARKS;
            let before = if text.ends_with(open) { open.len() } else { 0 };
            let after = if written[copied..].starts_with(close) { close.len() } else { 0 };
            text.push_str(&own);
            ends.push((copied, text.len()));
            let bytes = start - before..text.len() + after;
            expansions.push(Expansion { image: Arc::new(image), bytes, starts: starts.collect() });
        }
        text.push_str(&written[copied..]);
        let moved = |byte: usize| match ends.iter().rfind(|(old, _)| *old <= byte) {
            Some((old, new)) => byte - old + new,
            None => byte,
        };
        for span in rendered.spans.iter_mut().flatten() {
            *span = moved(span.start)..moved(span.end);
        }
        Ok(Self(expansions))
    }

    /// Returns the number of bytes of all images.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|it| it.bytes.len()).sum()
    }

    /// Widens a range of the text's bytes until it has all images.
    pub(crate) fn cover(&self, bytes: Range<usize>) -> Range<usize> {
        self.0
            .iter()
            .fold(bytes, |all, it| all.start.min(it.bytes.start)..all.end.max(it.bytes.end))
    }

    /// Finds the images among the tokens of the expanded text.
    ///
    /// # Errors
    /// If the tokenizer does not make one token of the image token's text.
    pub(crate) fn locate(&self, encoded: &Encoded, tokenizer: &Tokenizer) -> Result<Tokens<()>> {
        let mut found = Tokens::from(());
        for Expansion { image, bytes, starts } in &self.0 {
            let token = image.processor().image_token();
            for (first_row, start) in starts.iter().enumerate() {
                let tokens = encoded.tokens_of(&(*start..start + token.len()));
                if tokens.len() != 1 || tokenizer.id(token) != Some(encoded.ids[tokens.start]) {
                    return Err(BasicError::input(format!(
                        "the tokenizer has no token `{token}`, which stands for images; use the \
                         one that the model was trained with"
                    )));
                }
                let run = ImageRun { tokens, first_row, image: Arc::clone(image) };
                append_runs(&mut found.images, &[run], 0);
            }
            append_marked(&mut found.marked, &[encoded.tokens_of(bytes)], 0);
        }
        Ok(found)
    }
}

/// Returns the tokens of one image, from its first image token to its last. They have the marks between
/// its tiles or lines, but not those before and after it. Only the image's header is read.
///
/// # Errors
/// If the model cannot take the image.
pub fn tokens_of_image(image: Image, tokenizer: &Tokenizer) -> Result<Tokens> {
    let processor = tokenizer.image_format().processor()?;
    let image = ModelImage::new(image, Arc::clone(processor)).map_err(BasicError::Input)?;
    let text = processor.expansion(image.layout());
    let starts = text.match_indices(processor.image_token()).map(|(at, _)| at).collect();
    let expansion = Expansion { image: Arc::new(image), bytes: 0..text.len(), starts };
    let encoded = tokenizer.encode_guarded(&Guarded { text, pairs: Vec::new() })?;
    let all = Expansions(vec![expansion]).locate(&encoded, tokenizer)?.map(|()| encoded.ids);
    let runs = all.image_runs();
    let start = runs.first().map_or(0, |run| run.tokens.start);
    let end = runs.last().map_or(0, |run| run.tokens.end);
    Ok(all.part(start..end).map(<[u32]>::to_vec))
}
