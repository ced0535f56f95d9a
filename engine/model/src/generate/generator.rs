//! Text generation with a model, an optional adapter, a tokenizer and a chat template.

use std::path::Path;
use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;
use fleetune_data::{ChatTemplate, Conversation, IGNORED, MicroBatch, Row, Tokenizer};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{AdapterConfig, ModelSpec};

use super::sample::{End, NextLogits, Settings, generate};
use super::stream::TextStream;
use crate::{EngineError, Result, adapter};
use crate::{KvCache, Model, Policy, attach_reads, head_warning};

/// Size of the parts in which the tokens of a long text are counted.
const PART_BYTES: usize = 1 << 16;

/// Loaded model that generates answers.
pub struct Generator {
    model: Model,
    tokenizer: Tokenizer,
    template: Option<ChatTemplate>,
    stop_ids: Vec<u32>,
    warning: Option<String>,
}

/// Tokens of a conversation with their keys and values, so that the next turn computes only what is
/// new.
#[derive(Debug, Default)]
pub struct ConversationCache {
    ids: Vec<u32>,
    cache: KvCache,
}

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

/// Log-likelihood of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Likelihood {
    /// Sum over all tokens, in nats.
    pub sum: f64,
    /// Number of tokens.
    pub tokens: usize,
}

impl Generator {
    /// Loads a model folder or GGUF file, and attaches the PEFT adapter in `adapter_path`.
    ///
    /// # Errors
    /// [`EngineError`] for any file that is missing or damaged, or that does not fit the model.
    pub fn load(model_path: &Path, adapter_path: Option<&Path>) -> Result<Self> {
        Self::load_by(model_path, adapter_path, |_| Model::load_for_generation(model_path))
    }

    /// Loads as [`Self::load`] does, with the base in the format `how` on the device of `ops`.
    ///
    /// # Errors
    /// As [`Self::load`]; also if the device fails or is out of memory.
    pub fn load_onto(
        model_path: &Path,
        adapter_path: Option<&Path>,
        how: Quantization,
        ops: Arc<dyn Backend>,
    ) -> Result<Self> {
        let mut generator = Self::load_by(model_path, adapter_path, |config| {
            let stays = |name: &str| config.is_some_and(|config| attach_reads(config, name));
            Model::load_onto(model_path, how, &*ops, &stays)
        })?;
        generator.model.move_to_device(ops)?;
        Ok(generator)
    }

    /// Loads with `base`, which gets the configuration of the adapter.
    fn load_by(
        model_path: &Path,
        adapter_path: Option<&Path>,
        base: impl FnOnce(Option<&AdapterConfig>) -> Result<Model>,
    ) -> Result<Self> {
        let mut tokenizer = Tokenizer::load(model_path)?;
        let adapter = adapter_path.map(adapter::load).transpose()?;
        let warning = adapter.as_ref().map(|adapter| adapter.base_mismatch_warning(model_path));
        let warning = warning.transpose()?.flatten();
        let mut model = base(adapter.as_ref().map(adapter::Adapter::config))?;
        let warning = warning.or(head_warning(model_path, model.spec())?);
        if let Some(adapter) = adapter {
            let vocab_size = model.spec().vocab_size;
            model.attach(adapter)?;
            let own = adapter_path.filter(|path| path.join("tokenizer.json").is_file());
            // The base's does not know the tokens that were added.
            if let Some(path) = own.filter(|_| model.spec().vocab_size != vocab_size) {
                tokenizer = Tokenizer::load(path)?;
            }
        }
        if let Some(path) = adapter_path {
            // An adapter trained with another chat template has a copy of it.
            let template = path.join("chat_template.jinja");
            if template.exists() {
                tokenizer.use_chat_template(&template)?;
            }
        }
        Ok(Self { warning, ..Self::new(model, tokenizer)? })
    }

    /// Returns a warning if answers may be wrong, for example because the adapter was trained on
    /// another base model.
    #[must_use]
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Creates an answerer from a loaded model and tokenizer.
    ///
    /// # Errors
    /// A tokenizer that does not belong to the model, or a chat template that does not compile.
    pub fn new(model: Model, tokenizer: Tokenizer) -> Result<Self> {
        tokenizer.check_fits(model.spec())?;
        let template = ChatTemplate::of(&tokenizer)?;
        let mut stop_ids = tokenizer.stop_ids(model.spec());
        // The token that ends a turn in the template is not always the EOS token.
        let turn_end = template.as_ref().and_then(|template| template.turn_end(&tokenizer));
        stop_ids.extend(turn_end.filter(|id| !stop_ids.contains(id)));
        Ok(Self { model, tokenizer, template, stop_ids, warning: None })
    }

    /// Returns the tokenizer.
    #[must_use]
    pub fn tokenizer(&self) -> &Tokenizer {
        &self.tokenizer
    }

    /// Returns the shape of the model.
    #[must_use]
    pub fn spec(&self) -> &ModelSpec {
        self.model.spec()
    }

    /// Returns the ids that end an answer.
    #[must_use]
    pub fn stop_ids(&self) -> &[u32] {
        &self.stop_ids
    }

    /// Returns the log-likelihood of each continuation after its context, in nats. Text and context
    /// are tokenised together, as lm-evaluation-harness does. Without a context, it begins at the
    /// second token.
    ///
    /// # Errors
    /// A text longer than the model's context, or a device error.
    pub fn log_likelihoods(&mut self, texts: &[(&str, &str)]) -> Result<Vec<Likelihood>> {
        let mut rows = Vec::with_capacity(texts.len());
        for (context, continuation) in texts {
            let text = format!("{context}{continuation}");
            self.check_length(&text)?;
            // Spaces at the end of the context belong to the first token of the continuation.
            let kept = context.trim_end_matches(' ');
            let prefix = self.tokenizer.prefix_ids();
            let start = prefix.len() + self.tokenizer.encode(kept)?.len();
            let ids: Vec<u32> =
                prefix.iter().copied().chain(self.tokenizer.encode(&text)?).collect();
            let labels = ids.iter().enumerate();
            let labels = labels.map(|(i, id)| if i < start { IGNORED } else { i64::from(*id) });
            rows.push(Row { labels: labels.collect(), input_ids: ids });
        }
        rows.iter().map(|row| self.log_likelihood_of(row)).collect()
    }

    /// Returns the log-likelihood of the labelled tokens of a row, in nats.
    ///
    /// # Errors
    /// A row that is longer than the model's context or has no such token, or a device error.
    pub fn log_likelihood_of(&mut self, row: &Row) -> Result<Likelihood> {
        let (found, limit) = (row.input_ids.len(), self.model.spec().max_position_embeddings);
        if found > limit {
            return Err(EngineError::input(format!(
                "a text of {found} tokens or more, the model's context is {limit}; shorten it"
            )));
        }
        if row.supervised() == 0 {
            return Err(EngineError::input(
                "nothing to measure: no token of a text or an answer follows another; leave the row out",
            ));
        }
        let logps = self.model.token_logps(&MicroBatch::of(&[row]), Policy::Learning, false)?.logps;
        Ok(Likelihood { sum: logps.iter().sum(), tokens: logps.len() })
    }

    /// Refuses a text that is far longer than the model's context, by counting the tokens of its
    /// first parts. Tokenising it as a whole would need a hundred times its size in memory.
    fn check_length(&self, text: &str) -> Result<()> {
        let limit = self.model.spec().max_position_embeddings;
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

    /// Generates the answer to a conversation and calls `on_text` with each new part of the text.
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
        match &self.template {
            Some(template) => {
                self.check_length(conversation.last_text())?;
                let prompt = template.prompt(conversation, &self.tokenizer)?;
                self.run(&prompt, settings, memory, on_text)
            }
            None => self.complete(conversation.last_text(), settings, on_text),
        }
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
        self.check_length(text)?;
        let mut prompt = self.tokenizer.prefix_ids().to_vec();
        prompt.extend(self.tokenizer.encode(text)?);
        self.run(&prompt, settings, &mut ConversationCache::default(), on_text)
    }

    fn run(
        &self,
        prompt: &[u32],
        settings: &Settings,
        memory: &mut ConversationCache,
        mut on_text: impl FnMut(&str),
    ) -> Result<Answer> {
        let context = self.model.spec().max_position_embeddings;
        if prompt.len() >= context {
            return Err(EngineError::input(format!(
                "the prompt has {} tokens, the model's context {context}; shorten the prompt",
                prompt.len()
            )));
        }
        let mut settings = settings.clone();
        settings.max_new_tokens = settings.max_new_tokens.min(context - prompt.len());
        settings.stop_ids.extend(&self.stop_ids);
        // At least one token must be computed for the logits of the next one.
        let known = prompt[..prompt.len().saturating_sub(1)].iter().zip(&memory.ids);
        let known = known.take_while(|(new, old)| new == old).count();
        let known = memory.cache.truncate(known);
        memory.ids.truncate(known);
        let mut model = CachedModel { model: &self.model, memory };
        let mut stream = TextStream::new(&self.tokenizer);
        let generation = generate(&mut model, &prompt[known..], &settings, |id| {
            if let Some(text) = stream.push(id)? {
                on_text(&text);
            }
            Ok(())
        })?;
        if let Some(text) = stream.finish()? {
            on_text(&text);
        }
        let text = self.tokenizer.decode_without_specials(&generation.ids)?;
        Ok(Answer { text, ids: generation.ids, end: generation.end })
    }
}

/// Model with the tokens processed so far.
struct CachedModel<'a> {
    model: &'a Model,
    memory: &'a mut ConversationCache,
}

impl NextLogits for CachedModel<'_> {
    fn next_logits(&mut self, tokens: &[u32]) -> Result<Tensor> {
        let logits = self.model.step(tokens, &mut self.memory.cache);
        match logits {
            Ok(_) => self.memory.ids.extend(tokens),
            // The cache is incomplete after an error.
            Err(_) => *self.memory = ConversationCache::default(),
        }
        logits
    }
}
