//! Answers of a model as reasoning, reply and calls.

use fleetune_data::{ChatTemplate, Markup, Reply, ReplyContext, ReplyReader};

use super::codec::TextCodec;
use crate::Result;

impl TextCodec {
    /// Returns how the model is asked to write reasoning and calls.
    #[must_use]
    pub fn markup(&self) -> Markup {
        self.template().map(ChatTemplate::reply_markup).unwrap_or_default()
    }

    /// Reads the `answer` to a `prompt` without tools. It may end with its stop token.
    ///
    /// # Errors
    /// A token that cannot be decoded.
    pub fn read(&self, prompt: &[u32], answer: &[u32]) -> Result<Reply> {
        Ok(self.reader(prompt, &ReplyContext::default())?.read(answer)?)
    }

    /// Returns a reader of the answer to `prompt`, which also takes a token at a time.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn reader(&self, prompt: &[u32], context: &ReplyContext) -> Result<ReplyReader<'_>> {
        Ok(ReplyReader::new(self.tokenizer(), self.markup(), self.stop_ids(), prompt, context)?)
    }
}
