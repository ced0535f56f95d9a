//! Released functions that take a text or a conversation in place of a [`Question`]. Special tokens
//! in a text are spelled out.

use fleetune_data::internal::Tokens;
use fleetune_data::{Conversation, PromptEnd, Question, Row};

use super::adapted::Likelihood;
use super::codec::{TextCodec, encoder_of, prompt_tokens};
use super::generator::{ConversationCache, Generator};
use super::sample::Settings;
use super::stream::TextStream;
use crate::Result;
use crate::decode::End;

/// Generated answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Text without special tokens.
    pub text: String,
    /// Tokens of the answer, including the stop token.
    pub ids: Vec<u32>,
    /// Reason for the end of the answer.
    pub end: End,
}

impl TextCodec {
    /// Returns the [`Self::prompt`] of a conversation.
    ///
    /// # Errors
    /// As [`Self::prompt`].
    pub fn chat_prompt(&self, conversation: &Conversation) -> Result<Vec<u32>> {
        self.prompt_until(conversation, PromptEnd::NewTurn)
    }

    /// Returns the [`Self::prompt`] of a [`Question::Literal`], or its error.
    pub fn text_prompt(&self, text: &str) -> Result<Vec<u32>> {
        self.prompt(&Question::Literal(text.into()))
    }

    /// Returns the row in which only `text` after `context` has labels. Both are tokenised together,
    /// as lm-evaluation-harness does.
    ///
    /// # Errors
    /// As [`Self::check_length`].
    pub fn continuation(&self, context: &str, text: &str) -> Result<Row> {
        self.check_length(&format!("{context}{text}"))?;
        Ok(encoder_of(self).continuation(&Question::Literal(context.into()), text)?.into_holder())
    }
}

impl Generator {
    /// Returns the log-likelihood of each continuation after its context, in nats. Text and context
    /// are tokenised together, as lm-evaluation-harness does. Without a context, it begins at the
    /// second token.
    ///
    /// # Errors
    /// A text longer than the model's context, or a device error.
    pub fn log_likelihoods(&mut self, texts: &[(&str, &str)]) -> Result<Vec<Likelihood>> {
        let row = |(context, text): &(&str, &str)| self.codec().continuation(context, text);
        let rows = texts.iter().map(row).collect::<Result<Vec<_>>>()?;
        rows.iter().map(|row| self.log_likelihood_of(row)).collect()
    }

    /// Generates the answer to a conversation and calls `on_text` with each new part of the text,
    /// which includes any reasoning. [`Self::respond`] tells it from the reply.
    ///
    /// A model without a chat template continues the last message as plain text.
    ///
    /// # Errors
    /// A conversation that the template refuses, a prompt longer than the model's context, or a
    /// device error.
    pub fn answer(
        &self,
        conversation: &Conversation,
        settings: &Settings,
        on_text: impl FnMut(&str),
    ) -> Result<Answer> {
        self.answer_next(conversation, settings, &mut ConversationCache::default(), on_text)
    }

    /// Does the same as [`Self::answer`], and reuses the beginning of the conversation that is in
    /// `memory`.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn answer_next(
        &self,
        conversation: &Conversation,
        settings: &Settings,
        memory: &mut ConversationCache,
        on_text: impl FnMut(&str),
    ) -> Result<Answer> {
        let question = Question::Chat(conversation.clone());
        let prompt = prompt_tokens(self.codec(), question, Some(PromptEnd::NewTurn))?;
        self.run(prompt, settings, memory, on_text)
    }

    /// Continues a text without a chat template.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn complete(
        &self,
        text: &str,
        settings: &Settings,
        on_text: impl FnMut(&str),
    ) -> Result<Answer> {
        self.run(
            self.codec().text_prompt(text)?.into(),
            settings,
            &mut ConversationCache::default(),
            on_text,
        )
    }

    fn run(
        &self,
        prompt: Tokens,
        settings: &Settings,
        memory: &mut ConversationCache,
        mut on_text: impl FnMut(&str),
    ) -> Result<Answer> {
        let mut stream = TextStream::new(self.tokenizer());
        let (ids, end) = self.decode(prompt, settings, memory, |id| {
            stream.push(id)?.inspect(|text| on_text(text));
            Ok(())
        })?;
        stream.finish()?.inspect(|text| on_text(text));
        Ok(Answer { text: self.tokenizer().decode_without_specials(&ids)?, ids, end })
    }
}
