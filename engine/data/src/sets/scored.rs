//! Tokens that a reward model reads: a prompt with an answer, as in its own training.

use std::fmt;
use std::marker::PhantomData;

use fleetune_spec::ModelSpec;
use fleetune_spec::recipe::{DataSettings, Packing, PackingStrategy};
use serde_json::Value;

use super::prompts::Prompt;
use crate::chat::tokenizer::Tokenizer;
use crate::encoding::encode::Encoder;
use crate::format::{Sample, answered, has_given_tokens};
use crate::{BasicError, Result};

/// Converter of prompts and sampled answers to the input of a reward model.
pub struct ScoredTexts<'a> {
    settings: DataSettings,
    encoder: Option<Encoder>,
    tokenizer: PhantomData<&'a Tokenizer>,
    vocab_size: usize,
}

impl fmt::Debug for ScoredTexts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScoredTexts").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl<'a> ScoredTexts<'a> {
    /// Prepares the chat template of `tokenizer` for prompts that were loaded with `settings`.
    ///
    /// # Errors
    /// If the tokenizer does not fit the model, or its template does not compile.
    pub fn new(
        settings: &DataSettings,
        tokenizer: Option<&'a Tokenizer>,
        spec: &ModelSpec,
    ) -> Result<Self> {
        // No text is too long for rows that are split.
        let packing = Packing(Some(PackingStrategy::Wrapped));
        let settings = DataSettings { packing, ..settings.clone() };
        let encoder = tokenizer.map(|it| Encoder::new(it, spec, &settings)).transpose()?;
        Ok(Self { settings, encoder, tokenizer: PhantomData, vocab_size: spec.vocab_size })
    }

    /// Returns the tokens that `task: reward` makes of the whole `prompt` with `completion` as
    /// `chosen`, of any length. An answer that the prompt begins is one message with `completion`.
    ///
    /// The result is the prompt's tokens and `completion_ids` if the row had token ids, or if the
    /// chat template or the tokenizer refuses what the model wrote.
    ///
    /// # Errors
    /// If `prompt` is none that [`crate::Prompts`] gives. No completion is an error.
    pub fn ids(
        &self,
        prompt: &Prompt,
        completion: &str,
        completion_ids: &[u32],
    ) -> Result<Vec<u32>> {
        let as_sampled = || [&prompt.input_ids, completion_ids].concat();
        let encoder =
            self.encoder.as_ref().filter(|_| !has_given_tokens(&prompt.columns, &self.settings));
        let Some(encoder) = encoder else { return Ok(as_sampled()) };
        let sample = match &prompt.prompt {
            Value::String(text) => {
                Sample::Text { prompt: text.clone(), completion: completion.to_owned() }
            }
            Value::Array(messages) => {
                let whole = answered(messages, &prompt.columns, completion, &self.settings);
                Sample::Answered(whole.map_err(BasicError::Input)?)
            }
            _ => return Ok(as_sampled()),
        };
        match encoder.encode_sample(sample) {
            Ok(encoded) => {
                let mut ids = encoded.row.input_ids;
                // A text can spell a control token that has no row in the embedding.
                ids.retain(|id| (*id as usize) < self.vocab_size);
                Ok(ids)
            }
            Err(BasicError::Input(_)) => Ok(as_sampled()),
            Err(other) => Err(other),
        }
    }
}
