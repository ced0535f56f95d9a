//! Texts and conversations as the tokens of a model.

use std::path::Path;

use fleetune_data::{ChatTemplate, Conversation, IGNORED, Row, Tokenizer};
use fleetune_spec::ModelSpec;

use crate::{EngineError, Result};

/// Size of the parts in which the tokens of a long text are counted.
const PART_BYTES: usize = 1 << 16;

/// Tokenizer, chat template and stop tokens of a model.
pub struct TextCodec {
    tokenizer: Tokenizer,
    template: Option<ChatTemplate>,
    stop_ids: Vec<u32>,
    context_tokens: usize,
}

impl TextCodec {
    /// Loads those of a model folder or GGUF file.
    ///
    /// # Errors
    /// A tokenizer that is missing, damaged or does not belong to the model, or a chat template that
    /// does not compile.
    pub fn load(model_path: &Path, spec: &ModelSpec) -> Result<Self> {
        Self::new(Tokenizer::load(model_path)?, spec)
    }

    /// Loads those of an adapter with `vocab_size` tokens, whose base has `spec`. Returns `None` if
    /// its folder has neither a chat template nor the tokenizer of another vocabulary. `of_base`
    /// returns the tokenizer of the base, whose clones share its vocabulary.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn of_folder(
        of_base: impl FnOnce() -> Result<Tokenizer>,
        spec: &ModelSpec,
        adapter_path: &Path,
        vocab_size: usize,
    ) -> Result<Option<Self>> {
        let exists = |path: &Path| path.try_exists().map_err(|error| EngineError::io(path, error));
        // The base's tokenizer does not know the tokens that were added.
        let own = vocab_size != spec.vocab_size && exists(&adapter_path.join("tokenizer.json"))?;
        let template = adapter_path.join("chat_template.jinja");
        let has_template = exists(&template)?;
        if !own && !has_template {
            return Ok(None);
        }
        let mut tokenizer = if own { Tokenizer::load(adapter_path)? } else { of_base()? };
        if has_template {
            tokenizer.use_chat_template(&template)?;
        }
        Self::new(tokenizer, &ModelSpec { vocab_size, ..spec.clone() }).map(Some)
    }

    /// Takes a loaded tokenizer.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn new(tokenizer: Tokenizer, spec: &ModelSpec) -> Result<Self> {
        tokenizer.check_fits(spec)?;
        let template = ChatTemplate::of(&tokenizer)?;
        let mut stop_ids = tokenizer.stop_ids(spec);
        // The token that ends a turn in the template is not always the EOS token.
        if let Some(template) = &template {
            for id in
                template.turn_end(&tokenizer).into_iter().chain(template.other_ends(&tokenizer))
            {
                stop_ids.extend((!stop_ids.contains(&id)).then_some(id));
            }
        }
        Ok(Self { tokenizer, template, stop_ids, context_tokens: spec.max_position_embeddings })
    }

    #[must_use]
    pub fn tokenizer(&self) -> &Tokenizer {
        &self.tokenizer
    }

    #[must_use]
    pub fn template(&self) -> Option<&ChatTemplate> {
        self.template.as_ref()
    }

    /// Returns the ids that end an answer.
    #[must_use]
    pub fn stop_ids(&self) -> &[u32] {
        &self.stop_ids
    }

    /// Returns the tokens that the answer to `conversation` follows. Without a chat template they
    /// are those of the last message.
    ///
    /// # Errors
    /// A conversation that the template refuses, and as [`Self::check_length`].
    pub fn chat_prompt(&self, conversation: &Conversation) -> Result<Vec<u32>> {
        let Some(template) = &self.template else {
            return self.text_prompt(conversation.last_text());
        };
        self.check_length(conversation.last_text())?;
        Ok(template.prompt(conversation, &self.tokenizer)?)
    }

    /// Returns the tokens of a text at the start of a sequence.
    ///
    /// # Errors
    /// As [`Self::check_length`].
    pub fn text_prompt(&self, text: &str) -> Result<Vec<u32>> {
        self.check_length(text)?;
        Ok([self.tokenizer.prefix_ids(), &self.tokenizer.encode(text)?].concat())
    }

    /// Returns the row in which only `text` after `context` has labels. Both are tokenised together,
    /// as lm-evaluation-harness does.
    ///
    /// # Errors
    /// As [`Self::check_length`].
    pub fn continuation(&self, context: &str, text: &str) -> Result<Row> {
        let ids = self.text_prompt(&format!("{context}{text}"))?;
        // Spaces at the end of the context belong to the first token of the continuation.
        let start = self.text_prompt(context.trim_end_matches(' '))?.len();
        let labels = ids.iter().enumerate();
        let labels = labels.map(|(i, id)| if i < start { IGNORED } else { i64::from(*id) });
        Ok(Row { labels: labels.collect(), input_ids: ids })
    }

    /// Counts the tokens in the first parts of a text. Tokenising it as a whole would need a hundred
    /// times its size in memory.
    ///
    /// # Errors
    /// [`EngineError::input`] if the text is far longer than the model's context.
    pub fn check_length(&self, text: &str) -> Result<()> {
        let limit = self.context_tokens;
        let (mut rest, mut tokens) = (text, 0);
        while let Some((part, after)) =
            (PART_BYTES..PART_BYTES + 4).find_map(|at| rest.split_at_checked(at))
        {
            tokens += self.tokenizer.encode(part)?.len();
            if tokens > 2 * limit {
                return Err(EngineError::input(format!(
                    "a text of {} bytes, the model's context is {limit} tokens; shorten it",
                    text.len()
                )));
            }
            rest = after;
        }
        Ok(())
    }
}
