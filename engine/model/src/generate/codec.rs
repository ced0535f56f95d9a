//! Texts and conversations as the tokens of a model.

use std::path::Path;

use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::tokens::Tokens;
use fleetune_data::{
    Boundaries, ChatTemplate, ModelFormat, PromptEnd, Question, RowRules, Tokenizer,
    format_files_in,
};
use fleetune_spec::ModelSpec;

use crate::{EngineError, Result};

/// Size of the parts in which the tokens of a long text are counted.
const PART_BYTES: usize = 1 << 16;

/// Format of a model with its compiled chat template and its stop tokens.
pub struct TextCodec {
    format: ModelFormat,
    encoder: TextEncoder,
    stop_ids: Vec<u32>,
    context_tokens: usize,
}

impl TextCodec {
    /// Loads that of a model folder or GGUF file.
    ///
    /// # Errors
    /// A tokenizer that is missing, damaged or does not belong to the model, or a chat template that
    /// does not compile.
    pub fn load(model_path: &Path, spec: &ModelSpec) -> Result<Self> {
        Self::of(ModelFormat::resolve(model_path, None, None)?, spec)
    }

    /// Loads that of an adapter with `vocab_size` tokens, whose base has `spec`. Returns `None` if
    /// its folder has no file of a format. `of_base` returns the tokenizer of the base, whose clones
    /// share its vocabulary.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn of_folder(
        of_base: impl FnOnce() -> Result<Tokenizer>,
        spec: &ModelSpec,
        adapter_path: &Path,
        vocab_size: usize,
    ) -> Result<Option<Self>> {
        if format_files_in(adapter_path)?.is_empty() {
            return Ok(None);
        }
        let format = ModelFormat::from(of_base()?).of_adapter(adapter_path)?;
        Self::of(format, &ModelSpec { vocab_size, ..spec.clone() }).map(Some)
    }

    /// Compiles a format.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn of(format: ModelFormat, spec: &ModelSpec) -> Result<Self> {
        let tokenizer = format.tokenizer();
        let encoder = TextEncoder::new(tokenizer, spec, RowRules::Current)?;
        let ends = Boundaries::with_template(tokenizer, encoder.template(), spec).ends;
        // Callers rely on the order: the ends of the configuration come first.
        let mut stop_ids = tokenizer.stop_ids(spec);
        stop_ids.extend(Vec::from_iter(ends.into_iter().filter(|id| !stop_ids.contains(id))));
        Ok(Self { format, encoder, stop_ids, context_tokens: spec.max_position_embeddings })
    }

    #[must_use]
    pub fn format(&self) -> &ModelFormat {
        &self.format
    }

    #[must_use]
    pub fn tokenizer(&self) -> &Tokenizer {
        self.format.tokenizer()
    }

    #[must_use]
    pub fn template(&self) -> Option<&ChatTemplate> {
        self.encoder.template()
    }

    /// Returns the ids that end an answer.
    #[must_use]
    pub fn stop_ids(&self) -> &[u32] {
        &self.stop_ids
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
            tokens += self.tokenizer().encode(part)?.len();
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

    /// Returns the encoder of a codec. Its callers check the length of a text first.
    pub fn encoder(&self) -> &TextEncoder {
        &self.encoder
    }

    /// Returns the tokens that the answer to `question` follows, with the format's system prompt,
    /// variables and style. A conversation stops at `end`, if there is one.
    ///
    /// # Errors
    /// A conversation that the template refuses, and as [`Self::check_length`].
    pub fn prompt(&self, question: Question, end: Option<PromptEnd>) -> Result<Tokens> {
        let end = match &question {
            Question::Chat(row) => end.unwrap_or_else(|| PromptEnd::of_row(row)),
            _ => PromptEnd::NewTurn,
        };
        let question = question.shaped(self.format.prompting(), self.template().is_some());
        self.check_length(question.text())?;
        Ok(self.encoder.prompt(&question, end)?)
    }
}
