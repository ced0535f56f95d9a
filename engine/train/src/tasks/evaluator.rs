//! Evaluation of stored weights: one loaded base, and any number of its adapters.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_compute::memory::{self, MemoryLimit, RetainBlocks};
use fleetune_compute::ops::Backend;
use fleetune_data::ModelFormat;
use fleetune_estimate::EvalSizing;
use fleetune_model::decode::Request;
use fleetune_model::generate::{
    AdaptedModel, End, LoadedAdapter, Settings, TextCodec, decoding_backend, weights_warning,
};
use fleetune_model::{Model, adapter};
use fleetune_shared::{
    BasicError, ByteSize, Device, EvalOrder, ModelSpec, TrainerEvent, runtime_bytes,
};

use super::encode::{Encoded, at};
use super::measure::{Answered, Measurement};
use super::options::EvalOptions;
use super::read::TaskSet;
use super::report::Report;
use super::rewards::{Rewards, check_columns};
use super::scores::Scores;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// An adapter, or the base alone, with the tasks as it is asked them.
#[derive(Debug)]
pub struct Candidate {
    adapter: Option<PathBuf>,
    format: ModelFormat,
    tasks: TaskSet,
}

impl Candidate {
    /// Reads the order's rows for each of `adapters`, and no weights. `None` is the base, which gets
    /// the layout, the system prompt and the variables of the first adapter.
    ///
    /// # Errors
    /// If a file of a format is damaged, a row is invalid, or a built-in reward misses a column.
    pub fn read_all(
        order: &EvalOrder,
        options: &EvalOptions,
        adapters: &[Option<PathBuf>],
    ) -> Result<Vec<Self>> {
        let base = ModelFormat::resolve(&order.model, None, None)?;
        let all = Self::read_on(base, order, options, adapters)?;
        all.iter().try_for_each(|it| check_columns(&it.tasks.items, options.rewards()))?;
        Ok(all)
    }

    /// Checks the rows of an order on a model with `spec` and the format `base`. With `sample`, only
    /// so many are read.
    pub(crate) fn check(
        (base, spec): (ModelFormat, &ModelSpec),
        order: &EvalOrder,
        options: &EvalOptions,
        sample: Option<usize>,
    ) -> Result<Vec<String>> {
        let options =
            EvalOptions { limit: options.limit.into_iter().chain(sample).min(), ..options.clone() };
        let adapters = std::slice::from_ref(&order.adapter);
        let candidate = Self::read_on(base, order, &options, adapters)?.remove(0);
        // Rows beyond the sample can have the column.
        if sample != Some(candidate.tasks.items.len()) {
            check_columns(&candidate.tasks.items, options.rewards())?;
        }
        candidate.encode(spec, order.max_new_tokens).map(|(.., notes)| notes)
    }

    /// Tokenises the tasks, which must fit the model's context. Also returns the notes for the user.
    fn encode(
        self,
        spec: &ModelSpec,
        max_new_tokens: usize,
    ) -> Result<(TextCodec, Vec<Encoded>, Vec<String>)> {
        let codec = TextCodec::of(self.format, spec)?;
        let (tasks, notes) = Encoded::all(self.tasks, &codec, spec, max_new_tokens)?;
        for Encoded { item, prompt, .. } in &tasks {
            let Some(prompt) = prompt.clone() else { continue };
            let request = Request { prompt, max_new_tokens, ..Request::default() };
            request
                .check_prompt(spec.max_position_embeddings, spec.vocab_size)
                .map_err(at(item))?;
        }
        Ok((codec, tasks, notes))
    }

    fn read_on(
        base: ModelFormat,
        order: &EvalOrder,
        options: &EvalOptions,
        adapters: &[Option<PathBuf>],
    ) -> Result<Vec<Self>> {
        let formats =
            adapters.iter().map(|it| it.as_ref().map(|it| base.of_adapter(it)).transpose());
        let formats = formats.collect::<Result<Vec<_>, _>>()?;
        let mut shared = formats.iter().flatten().next().unwrap_or(&base).prompting().clone();
        shared.style = None;
        let base = base.with(shared);
        let read = |(adapter, own): (&Option<PathBuf>, Option<ModelFormat>)| {
            let format = options.format(own.unwrap_or_else(|| base.clone()))?;
            let tasks = TaskSet::read(&order.data, &format, options)?;
            Ok(Self { adapter: adapter.clone(), format, tasks })
        };
        adapters.iter().zip(formats).map(read).collect()
    }

    /// Returns its rows.
    #[must_use]
    pub fn tasks(&self) -> &TaskSet {
        &self.tasks
    }
}

/// Loaded base of an order.
pub struct Evaluator<'a> {
    order: &'a EvalOrder,
    options: &'a EvalOptions,
    model: Model,
    rewards: Option<Rewards<'a>>,
    pub(super) device_name: String,
    ops: Arc<dyn Backend>,
    /// The order's limit, or else what the first candidate took of a GPU.
    memory: Option<ByteSize>,
    _limit: MemoryLimit,
}

impl<'a> Evaluator<'a> {
    /// Loads the base and the reward models onto the order's device.
    ///
    /// # Errors
    /// If a file is missing or damaged, or the device fails or is out of memory.
    pub fn load(order: &'a EvalOrder, options: &'a EvalOptions) -> Result<Self> {
        let ops = decoding_backend(order.device, order.quantization)?;
        if let Some(limit) = order.memory_bytes_limit {
            ops.reserve(limit.0)?;
        }
        let limit = MemoryLimit::set(order.memory_bytes_limit, ops.counter());
        let device_name = ops.device_name().to_owned();
        let model = Model::load_for_decoding(&order.model, order.quantization, ops.clone())?;
        let rewards = Rewards::load(options, &model, &order.model)?;
        let memory = order.memory_bytes_limit;
        Ok(Self { order, options, model, rewards, device_name, ops, memory, _limit: limit })
    }

    /// Measures a candidate. `observer` gets notes and scores external rewards; `on_progress` gets the
    /// units of work that are done, and their total.
    ///
    /// # Errors
    /// An adapter that does not fit, a row beyond the model's context, or a reward that fails;
    /// [`Stopped`](crate::EngineError::Stopped) if the observer requests it.
    pub fn measure(
        &mut self,
        candidate: Candidate,
        observer: &mut dyn Observer,
        on_progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Report> {
        self.measure_with(candidate, true, observer, on_progress)
    }

    /// Measures the base for a comparison with `adapter`, which has given `report`. Returns `None` if
    /// that has no metric, if the options skip the base, or with a warning if the base refuses a row.
    ///
    /// # Errors
    /// As [`Self::measure`], except for those of the input.
    pub fn measure_base(
        &mut self,
        (adapter, report): (&Path, &Report),
        observer: &mut dyn Observer,
        on_progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Option<Report>> {
        if self.options.skips_base || report.values.is_empty() {
            return Ok(None);
        }
        let both = Candidate::read_all(self.order, self.options, &[None, Some(adapter.into())]);
        let base = both.map(|mut both| both.remove(0));
        match base.and_then(|base| self.measure_with(base, false, observer, on_progress)) {
            Err(EngineError::Basic(BasicError::Input(why))) => {
                log(observer, [format!("warning: the base is not measured: {why}")]);
                Ok(None)
            }
            report => report.map(Some),
        }
    }

    /// Measures a candidate. The observer hears of it only if it `is_announced`.
    fn measure_with(
        &mut self,
        candidate: Candidate,
        is_announced: bool,
        observer: &mut dyn Observer,
        on_progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Report> {
        let (order, model) = (self.order, &self.model);
        let adapter = candidate.adapter.as_deref().map(adapter::load).transpose()?;
        let warning = weights_warning(&order.model, model.spec(), adapter.as_ref())?;
        let adapter = adapter.map(|adapter| LoadedAdapter::new(model, adapter)).transpose()?;
        let weights = AdaptedModel { model, adapter: adapter.as_ref() };
        let (spec, max_new_tokens) = (weights.spec(), order.max_new_tokens);
        let (codec, tasks, notes) = candidate.encode(&spec, max_new_tokens)?;
        if is_announced {
            log(observer, notes.into_iter().chain(warning.map(|text| format!("warning: {text}"))));
            observer.event(TrainerEvent::Started { step: 0, steps_total: tasks.len() as u64 });
        }

        let (answers, tokens) = Encoded::demand(&tasks, max_new_tokens);
        let sizing = EvalSizing::new(&spec, order.quantization, order.device, answers, tokens);
        if self.memory.is_none() {
            self.memory = take_free_memory(&*self.ops, sizing.useful())?;
        }
        let measurement = Measurement {
            stops: self.options.recipe.as_ref().map_or(&[], |recipe| recipe.stop_strings()),
            weights,
            codec: &codec,
            settings: &Settings { max_new_tokens, ..Settings::default() },
            limits: sizing.limits(self.memory),
            // A growing cache would leave gaps on a GPU.
            allocates_cache: order.device == Device::Cuda,
        };
        let (mut scores, _retain_blocks) = (Scores::default(), RetainBlocks::begin());
        let answers = measurement.run(&tasks, &mut scores, &mut |done, total| {
            on_progress(done, total);
            Halt::if_requested(observer)
        });
        let answers = answers.map_err(|halt| halt.into_error(0))?;
        log(observer, cut_off(&answers, max_new_tokens).filter(|_| is_announced));

        let rewards = self.rewards.as_mut();
        let rewards =
            rewards.map(|it| it.score(&mut self.model, &codec, &tasks, &answers, observer));
        let rewards = rewards.transpose().map_err(|halt| halt.into_error(0))?;
        Report::new(&scores, &tasks, &answers, rewards.as_ref(), &codec)
    }
}

/// Extends the memory of this process on a GPU in one piece, up to `useful`. Returns the total; `None` on
/// the CPU.
fn take_free_memory(ops: &dyn Backend, useful: ByteSize) -> Result<Option<ByteSize>> {
    let Some(free) = ops.free_memory()? else { return Ok(None) };
    let tensors = memory::current().0.saturating_sub(runtime_bytes(Device::Cuda).0);
    let more = useful.0.saturating_sub(tensors).min(free.0);
    ops.preallocate(more)?;
    Ok(Some(ByteSize(tensors + more)))
}

fn log(observer: &mut dyn Observer, messages: impl IntoIterator<Item = String>) {
    messages.into_iter().for_each(|message| observer.event(TrainerEvent::Log { message }));
}

/// Returns a note about the answers that did not end, unless they are right.
fn cut_off(answers: &[Answered], max_new_tokens: usize) -> Option<String> {
    let wrong = answers.iter().filter(|it| !it.verdict.as_ref().is_some_and(|it| it.is_correct));
    let (count, all) = (wrong.filter(|it| it.response.end == End::Length).count(), answers.len());
    (count > 0)
        .then(|| format!("answers that were cut off at {max_new_tokens} tokens: {count} of {all}"))
}
