//! Images of a script's rows and prompts, as tokens.

use std::collections::BTreeSet;

use fleetune_data::Tokenizer;
use fleetune_data::chat::expansion::tokens_of_image;
use fleetune_data::tokens::Tokens;
use fleetune_images::image::Image;
use fleetune_shared::limits::ROW_IMAGES_MAX;
use fleetune_shared::loop_commands::images::{LOOP_WITHOUT_IMAGES, LoopImage};
use fleetune_shared::progress;

/// Reader of the images of one loop.
#[derive(Clone, Copy)]
pub(super) struct ImageReader<'a> {
    /// `None` if the loop takes no images.
    pub(super) tokenizer: Option<&'a Tokenizer>,
    pub(super) max_length: usize,
}

impl ImageReader<'_> {
    /// Inserts the tokens of `images` into `text`. It reads only their headers, and refuses the first
    /// image that ends beyond `max_length`.
    pub(super) fn insert(self, text: &[u32], images: &[LoopImage]) -> Result<Tokens, String> {
        if images.len() > ROW_IMAGES_MAX {
            return Err(format!("{} images, expected at most {ROW_IMAGES_MAX}", images.len()));
        }
        let (mut parts, mut copied, mut of_images) = (Vec::<Tokens>::new(), 0, 0);
        for (index, image) in images.iter().enumerate() {
            let named = |why: String| format!("image {index}: {why}");
            let before = text.get(copied..image.after_tokens);
            let before = before.ok_or_else(|| named("its place is outside the tokens".into()))?;
            let tokens = self.tokens_of(image).map_err(named)?;
            (copied, of_images) = (image.after_tokens, of_images + tokens.len());
            if copied + of_images > self.max_length {
                return Err(named(format!(
                    "its {} tokens end at {}, and `max_length` is {}; raise `max_length`, or shrink \
                     the image",
                    tokens.len(),
                    copied + of_images,
                    self.max_length
                )));
            }
            parts.extend([Tokens::from(before.to_vec()), tokens]);
        }
        parts.push(Tokens::from(text[copied..].to_vec()));
        Ok(Tokens::concat(parts.iter().map(|part| part.map_ref(Vec::as_slice))))
    }

    fn tokens_of(self, image: &LoopImage) -> Result<Tokens, String> {
        let tokenizer = self.tokenizer.ok_or(LOOP_WITHOUT_IMAGES)?;
        let file = Image::of_data_url(&format!("data:;base64,{}", image.base64))?;
        let size = file.size();
        let tokens = tokens_of_image(file, tokenizer).map_err(|error| error.to_string())?;
        match image.expected_tokens {
            Some(expected) if expected != tokens.len() => Err(format!(
                "`expected_tokens` is {expected}, but its {} × {} pixels give {} tokens; count them \
                 with the model's image processor and the job's keys for images",
                size.width,
                size.height,
                tokens.len()
            )),
            _ => Ok(tokens),
        }
    }
}

/// Images of a request that have been decoded. A damaged one must be refused before the passes, where it
/// would end the run.
#[derive(Default)]
pub(super) struct CheckedImages(BTreeSet<[u8; 32]>);

impl CheckedImages {
    /// Decodes those images of a row or a prompt that are new.
    pub(super) fn check<T>(&mut self, tokens: &Tokens<T>) -> Result<(), String> {
        for (index, seen) in tokens.images().enumerate() {
            if self.0.insert(*seen.key()) {
                seen.image().check().map_err(|why| format!("image {index}: {why}"))?;
                progress::advance();
            }
        }
        Ok(())
    }
}
