//! Text generation with a model, an optional adapter, a tokenizer and a chat template.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use fleetune_compute::memory::RetainBlocks;
use fleetune_data::tokens::Tokens;
use fleetune_data::{ModelFormat, Question, ReplyContext, ReplyParts, Tokenizer};
use fleetune_spec::recipe::Prompting;
use fleetune_spec::{DecodeLimits, Device, ModelSpec};

use super::adapted::{AdaptedModel, LoadedAdapter};
use super::codec::TextCodec;
use super::response::Response;
use super::sample::Settings;
use crate::decode::End;
use crate::decode::driver::{Allocation, Driver};
use crate::{Model, Result, adapter, head_warning};

/// Loaded model with one adapter or none, which generates answers.
pub struct Generator {
    base: Arc<LoadedBase>,
    adapter: Option<LoadedAdapter>,
    codec: TextCodec,
    /// With the vocabulary of the adapter.
    spec: ModelSpec,
}

/// What the generators of all adapters share.
struct LoadedBase {
    model: Model,
    path: PathBuf,
    format: ModelFormat,
    allows_other_base: bool,
    warning: Option<String>,
}

/// Keys and values of a conversation, so that the next turn computes only what is new. It belongs
/// to the base that first used it.
#[derive(Debug, Default)]
pub struct ConversationCache {
    /// Never locked: the mutex makes the cache `Sync`, which a decoder is not.
    driver: Mutex<Option<Driver<()>>>,
}

/// Loads as [`Generator::load`] does, with the base that `load` returns. With `allows_other_base`, it
/// also takes adapters that were trained on another base.
///
/// # Errors
/// As that function, and those of `load`.
pub fn load_generator_by(
    model_path: &Path,
    adapter_path: Option<&Path>,
    allows_other_base: bool,
    load: impl FnOnce() -> Result<Model>,
) -> Result<Generator> {
    Generator::load_by(model_path, adapter_path, allows_other_base, load)
}

impl Generator {
    /// Loads a model folder or GGUF file, and the PEFT adapter in `adapter_path`.
    ///
    /// # Errors
    /// [`crate::EngineError`] for any file that is missing or damaged, or that does not fit the model.
    pub fn load(model_path: &Path, adapter_path: Option<&Path>) -> Result<Self> {
        Self::load_by(model_path, adapter_path, false, || Model::load_for_generation(model_path))
    }

    /// Loads with `load`, after the files that are quicker to refuse.
    fn load_by(
        model_path: &Path,
        adapter_path: Option<&Path>,
        allows_other_base: bool,
        load: impl FnOnce() -> Result<Model>,
    ) -> Result<Self> {
        let format = ModelFormat::resolve(model_path, None, None)?;
        let adapter = adapter_path
            .map(|it| adapter::load_for(model_path, it, allows_other_base))
            .transpose()?;
        let model = load()?;
        let warning = head_warning(model_path, model.spec())?;
        let base =
            LoadedBase { model, path: model_path.to_owned(), format, allows_other_base, warning };
        Self::over(Arc::new(base), adapter.zip(adapter_path))
    }

    /// Returns a generator of the same base with the adapter in `adapter_path`, or with none. The
    /// base is not loaded again.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn with_adapter(&self, adapter_path: Option<&Path>) -> Result<Self> {
        let load = |folder| adapter::load_for(&self.base.path, folder, self.base.allows_other_base);
        let adapter = adapter_path.map(load).transpose()?;
        Self::over(self.base.clone(), adapter.zip(adapter_path))
    }

    fn over(base: Arc<LoadedBase>, adapter: Option<(adapter::Adapter, &Path)>) -> Result<Self> {
        let model = &base.model;
        let (adapter, folder) = adapter.unzip();
        let adapter = adapter.map(|adapter| LoadedAdapter::new(model, adapter)).transpose()?;
        let spec = AdaptedModel { model, adapter: adapter.as_ref() }.spec();
        let format = folder.map(|folder| base.format.of_adapter(folder)).transpose()?;
        let codec = TextCodec::of(format.unwrap_or_else(|| base.format.clone()), &spec)?;
        Ok(Self { base, adapter, codec, spec })
    }

    /// Returns the generator with what `request` replaces in its format.
    ///
    /// # Errors
    /// As [`TextCodec::of`].
    pub fn with_prompting(self, request: Prompting) -> Result<Self> {
        let codec = TextCodec::of(self.codec.format().clone().with(request), &self.spec)?;
        Ok(Self { codec, ..self })
    }

    /// Returns the base with the adapter.
    #[must_use]
    pub fn weights(&self) -> AdaptedModel<'_> {
        AdaptedModel { model: &self.base.model, adapter: self.adapter.as_ref() }
    }

    /// Returns a warning if the files of the base contradict each other.
    #[must_use]
    pub fn warning(&self) -> Option<&str> {
        self.base.warning.as_deref()
    }

    /// Returns the tokenizer with its chat template and stop tokens.
    #[must_use]
    pub fn codec(&self) -> &TextCodec {
        &self.codec
    }

    /// Returns the tokenizer.
    #[must_use]
    pub fn tokenizer(&self) -> &Tokenizer {
        self.codec.tokenizer()
    }

    /// Returns the shape of the model.
    #[must_use]
    pub fn spec(&self) -> &ModelSpec {
        &self.spec
    }

    /// Returns the ids that end an answer.
    #[must_use]
    pub fn stop_ids(&self) -> &[u32] {
        self.codec.stop_ids()
    }

    /// Answers a question, and calls `on_parts` with what each token adds to the reply. Reuses the
    /// beginning of the prompt that is in `memory`.
    ///
    /// # Errors
    /// A conversation that the template refuses, a prompt longer than the model's context, or a
    /// device error.
    pub fn respond(
        &self,
        question: &Question,
        settings: &Settings,
        memory: &mut ConversationCache,
        mut on_parts: impl FnMut(&ReplyParts),
    ) -> Result<Response> {
        let prompt = self.codec.prompt(question.clone(), None)?;
        let mut reader = self.codec.reader(&prompt, &ReplyContext::of(question))?;
        let (ids, end) = self.decode(prompt.clone(), settings, memory, |id| {
            on_parts(&reader.push(id)?);
            Ok(())
        })?;
        let (rest, reply) = reader.finish()?;
        on_parts(&rest);
        Ok(Response::new(prompt.into_holder(), ids, end, reply))
    }

    fn decode(
        &self,
        prompt: Tokens,
        settings: &Settings,
        memory: &mut ConversationCache,
        mut on_token: impl FnMut(u32) -> Result<()>,
    ) -> Result<(Vec<u32>, End)> {
        let (model, _retain_blocks) = (&self.base.model, RetainBlocks::begin());
        let kept = memory.driver.get_mut().unwrap_or_else(PoisonError::into_inner);
        // After an error the driver is dropped, with what it was computing.
        let new = || Driver::new(model, self.single_answer_limits(), Allocation::OnDemand);
        let mut driver = kept.take().map_or_else(new, Ok)?;
        let request = prompt.map(|ids| self.weights().request(ids, settings, &self.codec));
        driver.submit(model, request, ())?;
        let mut ended = None;
        loop {
            let on_end = |(), answer: Result<_>| answer.map(|answer| ended = Some(answer));
            driver.pass(model, |(), id| on_token(id).map(|()| false), on_end)?;
            if let Some(answer) = ended {
                *kept = Some(driver);
                return Ok((answer.ids, answer.end));
            }
        }
    }

    /// Returns the limits for one answer at a time, as long as the model allows.
    #[must_use]
    pub fn single_answer_limits(&self) -> DecodeLimits {
        let Self { base, spec, .. } = self;
        let device = if base.model.ops.device().is_cpu() { Device::Cpu } else { Device::Cuda };
        let tokens = spec.max_position_embeddings;
        let serving = DecodeLimits::for_serving(spec, device);
        DecodeLimits { context_tokens: tokens, cache_tokens: tokens, sequences: 1, ..serving }
    }
}
