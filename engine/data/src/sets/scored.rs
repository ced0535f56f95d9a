//! Tokens that a reward model reads: a prompt with an answer, as in its own training.

use std::fmt;
use std::marker::PhantomData;

use fleetune_spec::recipe::{DataSettings, Packing, PackingStrategy};
use fleetune_spec::{ModelSpec, RewardInput};
use serde_json::Value;

use super::prompts::Prompt;
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::images::has_image;
use crate::chat::tokenizer::Tokenizer;
use crate::encoding::encode::Encoder;
use crate::format::{Sample, answered, has_given_tokens};
use crate::reading::Reading;
use crate::stored::{ResultOrder, RowRules};
use crate::{BasicError, ModelFormat, Result};

/// Returns the conversation of a prompt that was loaded with `settings`; `None` for text and token ids.
///
/// # Errors
/// If the prompt is none that [`crate::Prompts`] gives.
pub fn conversation_of(prompt: &Prompt, settings: &DataSettings) -> Result<Option<Conversation>> {
    let messages =
        prompt.prompt.as_array().filter(|_| !has_given_tokens(&prompt.columns, settings));
    let Some(messages) = messages else { return Ok(None) };
    let mut asked = answered(messages, &prompt.columns, "", settings).map_err(BasicError::Input)?;
    asked.messages.pop_if(|_| !prompt.is_begun());
    Ok(Some(asked))
}

impl Prompt {
    /// Refuses a prompt with images, which the ids for a reward model cannot hold.
    fn refuse_images(&self) -> Result<()> {
        if has_image(&self.prompt) || self.columns.values().any(has_image) {
            return Err(BasicError::input(
                "a reward model cannot score prompts with images; use a reward function instead",
            ));
        }
        Ok(())
    }

    /// Returns whether its last message begins the answer.
    fn is_begun(&self) -> bool {
        let role = self.prompt.as_array().and_then(|messages| messages.last()?["role"].as_str());
        role.and_then(Role::of) == Some(Role::Assistant)
    }
}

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
        let reading = Reading::Examples(RowRules::Current);
        let encoder = |it| Encoder::new(it, spec, &settings, reading, ResultOrder::ByCalls);
        let encoder = tokenizer.map(encoder).transpose()?;
        Ok(Self { settings, encoder, tokenizer: PhantomData, vocab_size: spec.head_rows() })
    }

    /// Returns whether a template makes the prompts.
    fn is_made_of_cells(&self) -> bool {
        let inherited = self.settings.inherited.as_ref().map(|layout| &layout.prompt_template);
        inherited
            .unwrap_or(&self.settings.prompt_template)
            .as_ref()
            .is_some_and(|it| !it.is_empty())
    }

    /// Returns the tokens that `task: reward` makes of the whole `prompt` with `answer` as
    /// `chosen`, of any length. An answer that the prompt begins is one message with its text.
    /// Its reasoning and calls are those of its message.
    ///
    /// The result is the prompt's tokens and those of `answer` if the row had token ids, or if the
    /// chat template or the tokenizer refuses what the model wrote.
    ///
    /// # Errors
    /// If `prompt` is none that [`crate::Prompts`] gives, or has images. No completion is an error.
    pub fn ids_of(&self, prompt: &Prompt, answer: &RewardInput) -> Result<Vec<u32>> {
        prompt.refuse_images()?;
        let as_sampled = || [&prompt.input_ids[..], &answer.completion_ids].concat();
        if has_given_tokens(&prompt.columns, &self.settings) {
            return Ok(as_sampled());
        }
        match self.encoded(self.sample(prompt, answer)?) {
            Err(BasicError::Input(_)) => Ok(as_sampled()),
            encoded => encoded,
        }
    }

    /// Prepares the format of a model that did not write the answers.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn of_other_model(
        settings: &DataSettings,
        format: &ModelFormat,
        spec: &ModelSpec,
    ) -> Result<Self> {
        let settings = DataSettings {
            chat_template: None,
            chat_template_path: None,
            template_arguments: format.prompting().chat_template_kwargs.clone(),
            assistant_only_loss: false,
            ..settings.clone()
        };
        let ScoredTexts { settings, encoder, vocab_size, .. } =
            ScoredTexts::new(&settings, Some(format.tokenizer()), spec)?;
        Ok(Self { settings, encoder, tokenizer: PhantomData, vocab_size })
    }

    /// Returns [`Self::ids_of`] for such a model, to which the sampled tokens mean nothing. Where the
    /// template refuses the parts of an answer, it gets the reply alone.
    ///
    /// # Errors
    /// If the template or the tokenizer refuses the prompt.
    pub fn own_ids(&self, prompt: &Prompt, answer: &RewardInput) -> Result<Vec<u32>> {
        prompt.refuse_images()?;
        match self.encoded(self.sample(prompt, answer)?) {
            Err(BasicError::Input(_)) => {
                let reply = Some(answer.reply().trim()).filter(|it| !it.is_empty()).unwrap_or("…");
                let answer = RewardInput { completion: reply.into(), ..RewardInput::default() };
                self.encoded(self.sample(prompt, &answer)?)
            }
            encoded => encoded,
        }
    }

    fn sample(&self, prompt: &Prompt, answer: &RewardInput) -> Result<Option<Sample>> {
        let completion = answer.raw();
        Ok(Some(match &prompt.prompt {
            Value::String(text) if self.is_made_of_cells() => {
                let (prompt, completion) = (text.clone(), completion.to_owned());
                Sample::Literal { prompt, completion, is_written: false }
            }
            Value::String(text) => {
                Sample::Text { prompt: text.clone(), completion: completion.to_owned() }
            }
            Value::Array(messages) => {
                let whole = answered(messages, &prompt.columns, completion, &self.settings);
                let mut whole = whole.map_err(BasicError::Input)?;
                if let Some(last) = whole.messages.last_mut().filter(|_| !prompt.is_begun()) {
                    *last = Message::read(&answer.message()).map_err(BasicError::Input)?;
                }
                Sample::Answered(whole)
            }
            _ => return Ok(None),
        }))
    }

    fn encoded(&self, sample: Option<Sample>) -> Result<Vec<u32>> {
        let Some((encoder, sample)) = self.encoder.as_ref().zip(sample) else {
            return Err(BasicError::input("it reads text, but the prompts are token ids"));
        };
        let mut ids = encoder.encode_sample(sample)?.row.into_text()?.input_ids;
        // A text can spell a control token that has no row in the embedding.
        ids.retain(|id| (*id as usize) < self.vocab_size);
        Ok(ids)
    }
}
