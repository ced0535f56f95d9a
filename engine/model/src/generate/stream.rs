//! Incremental decoding of tokens to text. A token can end inside a character, so text is returned
//! only when its last character is complete.

use fleetune_data::Tokenizer;

use crate::Result;

/// Converts token ids to text in parts. The joined parts are the text of all ids.
#[derive(Debug)]
pub struct TextStream<'a> {
    tokenizer: &'a Tokenizer,
    ids: Vec<u32>,
    /// Start of the ids that are decoded again at each step. They include the last returned part,
    /// because some decoders depend on previous tokens.
    context: usize,
    /// End of the ids whose text was returned.
    emitted: usize,
}

impl<'a> TextStream<'a> {
    /// Creates a stream at the start of a text. The text does not include special tokens.
    #[must_use]
    pub fn new(tokenizer: &'a Tokenizer) -> Self {
        Self { tokenizer, ids: Vec::new(), context: 0, emitted: 0 }
    }

    /// Adds a token and returns the new complete text, if any.
    ///
    /// # Errors
    /// A token that cannot be decoded.
    pub fn push(&mut self, id: u32) -> Result<Option<String>> {
        self.ids.push(id);
        self.next_text(false)
    }

    /// Returns the remaining text after the last token.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub fn finish(mut self) -> Result<Option<String>> {
        self.next_text(true)
    }

    fn next_text(&mut self, last: bool) -> Result<Option<String>> {
        let before =
            self.tokenizer.decode_without_specials(&self.ids[self.context..self.emitted])?;
        let now = self.tokenizer.decode_without_specials(&self.ids[self.context..])?;
        let unfinished = now.ends_with(char::REPLACEMENT_CHARACTER) && !last;
        let Some(piece) = now.strip_prefix(&before).filter(|p| !p.is_empty() && !unfinished) else {
            return Ok(None);
        };
        let piece = piece.to_owned();
        self.context = self.emitted;
        self.emitted = self.ids.len();
        Ok(Some(piece))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn streamed_text_has_whole_characters_and_is_complete() {
        let folder =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/tests/fixtures/chat/smollm2");
        let tokenizer = Tokenizer::load(&folder).unwrap();
        let text = "naïve café — 你好，世界! 🦀 end";
        let mut ids = tokenizer.encode(text).unwrap();
        ids.insert(3, 2); // special tokens are skipped
        let mut stream = TextStream::new(&tokenizer);
        let mut emitted = String::new();
        let mut pieces = 0;
        for id in ids {
            if let Some(piece) = stream.push(id).unwrap() {
                assert!(!piece.contains(char::REPLACEMENT_CHARACTER));
                emitted += &piece;
                pieces += 1;
            }
        }
        assert_eq!(stream.finish().unwrap(), None);
        assert_eq!(emitted, text);
        assert!(pieces > 8, "{pieces}");

        let crab = tokenizer.encode("🦀").unwrap();
        let mut cut = TextStream::new(&tokenizer);
        assert_eq!(cut.push(crab[0]).unwrap(), None);
        assert_eq!(cut.finish().unwrap().as_deref(), Some("\u{FFFD}"));
    }
}
