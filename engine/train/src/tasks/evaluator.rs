//! Evaluation of stored weights: one loaded base, and any number of its adapters.

use std::collections::BTreeSet;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use std::sync::Arc;

use fleetune_compute::memory::{self, MemoryLimit, RetainBlocks};
use fleetune_compute::ops::Backend;
use fleetune_data::ModelFormat;
use fleetune_data::chat::tokenizer::text_tokens::text_token_ids;
use fleetune_estimate::EvalSizing;
use fleetune_estimate::tower::tower_inference_bytes;
use fleetune_model::decode::Request;
use fleetune_model::decode::driver::Allocation;
use fleetune_model::generate::{
    AdaptedModel, LoadedAdapter, Settings, TextCodec, decoding_backend,
};
use fleetune_model::{Model, adapter, head_warning};
use fleetune_shared::recipe::settings::scorer::{HasScorers, ScorerRole};
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::{
    BasicError, ByteSize, DecodeLimits, Device, EvalOrder, ModelSpec, Notice, TrainerEvent,
    progress, runtime_bytes,
};

use super::asking::Asking;
use super::baselines::Baselines;
use super::encode::{Encoded, at};
use super::images::check_measured_images;
use super::measure::Measurement;
use super::options::EvalOptions;
use super::read::TaskSet;
use super::references::check_references;
use super::report::{Recorder, Report};
use super::rewards::{Rewards, check_columns};
use super::scorers::{Scorers, check_numbers, check_scorers, unmeasured_warning};
use super::spoiled::{refusal_of_default_stop, stop_warnings};
use super::stops::Stops;
use super::workload::{TokenLimit, Workload, Workloads};
use crate::answering::tools::{offering, require_toolbox};
use crate::result_cache::ResultCache;
use crate::step_source::Halt;
use crate::streaming::{load_for_answers, slow_answers_note};
use crate::text_tokens::loss_warning;
use crate::trained_prompts::TrainedPrompts;
use crate::{EngineError, Observer, Result};

/// Tasks in memory for each sequence of the decoder. Its batch drains at the end of each chunk, so
/// smaller chunks are slower.
const CHUNK_TASKS_PER_SEQUENCE: usize = 16;
/// Setting that limits the answers of `eval` and of its jobs.
const LIMIT_KEY: &str = "`--max-new-tokens` (in a stage, `max_new_tokens`)";

/// Note about weights whose trained prompts are not at hand.
const WITHHELD: &str = "a registered model hides its training rows from other users and from jobs that continue it, so test \
    rows are not compared with them; make sure that the model was not trained on these rows";

/// An adapter, or the base alone, with the tasks as it is asked them.
#[derive(Debug)]
pub struct Candidate {
    adapter: Option<PathBuf>,
    format: ModelFormat,
    tasks: TaskSet,
}

impl Candidate {
    /// Reads the order's rows for each of `adapters`, and checks their base. `None` is the base, which gets
    /// the layout, the system prompt, the variables and the settings for images of the first adapter.
    ///
    /// # Errors
    /// If an image or a file of a format is damaged, a row is invalid, or a built-in scorer misses a column.
    pub fn read_all(
        order: &EvalOrder,
        options: &EvalOptions,
        adapters: &[Option<PathBuf>],
    ) -> Result<Vec<Self>> {
        let base = ModelFormat::resolve(&order.model, None, None)?;
        let mut all = Self::read_on(base, order, options, adapters)?;
        all.iter().try_for_each(|it| it.check_columns(options))?;
        // No adapter is measured before the last one is known to fit.
        for folder in adapters.iter().flatten() {
            adapter::load_for(&order.model, folder, options.allows_other_base())?;
        }
        let of_tokens = loss_warning(all.iter().map(|it| text_token_ids(it.format.tokenizer())));
        if let Some(first) = all.first_mut() {
            let mut warnings = check_measured_images(&first.tasks)?;
            warnings.extend(of_tokens);
            first.tasks.add_warnings(warnings);
        }
        Ok(all)
    }

    /// Checks the rows of an order on a model with `spec` and the format `base`. With `sample`, only
    /// so many are read.
    pub(crate) fn check(
        (base, spec): (ModelFormat, &ModelSpec),
        order: &EvalOrder,
        options: &EvalOptions,
        sample: Option<usize>,
    ) -> Result<Vec<Notice>> {
        let options =
            EvalOptions { limit: options.limit.into_iter().chain(sample).min(), ..options.clone() };
        let adapters = std::slice::from_ref(&order.adapter);
        let mut candidate = Self::read_on(base, order, &options, adapters)?.remove(0);
        // Rows beyond the sample can have the column.
        let is_whole = sample != Some(candidate.tasks.rows_read());
        if is_whole {
            candidate.check_columns(&options)?;
        }
        let of_images = if spec.features.wrapper.is_some() {
            let of_file = super::read::file_options_of(&candidate.tasks);
            fleetune_data::sources::image_check::check_images(
                std::slice::from_ref(&order.data),
                of_file,
            )?
        } else {
            Vec::new()
        };
        let codec = TextCodec::of(candidate.format, spec)?;
        candidate.tasks.drop_needless_blocks(&codec, spec)?;
        let (_, mut notes) =
            check_lengths(&candidate.tasks, &codec, spec, order.max_new_tokens, options.stops())?;
        notes.extend(check_references(
            &candidate.tasks,
            options.all_scorers(),
            codec.markup(),
            is_whole,
        )?);
        notes.extend(of_images.into_iter().map(Notice::warning));
        Ok(notes)
    }

    /// Returns whether the limit is to follow the answers, although no row can raise it. Trained rows count too, so
    /// that all weights get the same reply for a file.
    pub(super) fn has_unraised_limit(
        &self,
        order: &EvalOrder,
        options: &EvalOptions,
    ) -> Result<bool> {
        let may_raise = |tasks: &TaskSet| tasks.may_raise_limit(options, order.max_new_tokens);
        if !options.limit_follows_answers || may_raise(&self.tasks) {
            return Ok(false);
        }
        if self.tasks.trained_rows.is_none() {
            return Ok(true);
        }
        Ok(!may_raise(&TaskSet::read(&order.data, &self.format, options)?))
    }

    fn check_columns(&self, options: &EvalOptions) -> Result<()> {
        check_columns(&self.tasks.survey, options)?;
        check_numbers(&self.tasks, options)?;
        check_scorers(&self.tasks.survey, options.eval_scorers())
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
        let first = formats.iter().flatten().next().unwrap_or(&base);
        // The adapter reports why it takes no images, if the rows have any.
        let base = Asking::of(first, first.vision().ok()).applied_to(base)?;
        let read = |(adapter, own): (&Option<PathBuf>, Option<ModelFormat>)| {
            let format = own.unwrap_or_else(|| base.clone());
            Self::read(adapter.clone(), format, order, options, BTreeSet::new())
        };
        let mut all = adapters.iter().zip(formats).map(read).collect::<Result<Vec<_>>>()?;
        Self::leave_out_trained(&mut all, order, options)?;
        Ok(all)
    }

    /// Takes the rows that any candidate was trained on from all of them, so that their scores can be compared.
    /// If no row is new, the user has asked for the scores of training rows, and gets them with a warning.
    /// That does not hold for a text whose blocks were split, as the user may expect the held-out ones.
    fn leave_out_trained(all: &mut [Self], order: &EvalOrder, options: &EvalOptions) -> Result<()> {
        let (mut positions, mut found) = (options.rows_of_training.clone(), Vec::new());
        let mut has_held_out_blocks = false;
        for Self { adapter, tasks, .. } in &*all {
            let weights = adapter.as_deref().into_iter().chain([order.model.as_path()]);
            let (trained, warning) = TrainedPrompts::read_for(weights, options.defaults())?;
            positions.extend(tasks.positions_of(|id| trained.has(id)));
            has_held_out_blocks |= options.block_tokens.is_some()
                && tasks.row_ids.all().any(|id| trained.has(id) && trained.has(id.held_out()));
            let withheld = trained.are_withheld().then(|| Notice::note(WITHHELD));
            found.push((trained.overlap(&tasks.row_ids), warning.or(withheld)));
        }
        let may_leave_out = options.leaves_out_trained_rows() && !positions.is_empty();
        let are_left_out =
            may_leave_out && all.iter().all(|it| it.tasks.has_rows_besides(&positions));
        if may_leave_out && !are_left_out && found.iter().any(|it| it.0.leaves_new_rows()) {
            return Err(EngineError::input(
                "each row is a training row of one of these models, so no row tests them all; \
                 evaluate them one by one, or on other rows",
            ));
        }
        if may_leave_out && !are_left_out && has_held_out_blocks {
            return Err(EngineError::input(
                "the model was trained on this text, and only its run's `eval_loss` measures the \
                 blocks that were held out; evaluate another text, or score the trained blocks too \
                 with `--keep-trained-rows` (in a stage, `keep_trained_rows: true`)",
            ));
        }
        for (Self { format, tasks, .. }, (overlap, notice)) in all.iter_mut().zip(found) {
            if are_left_out {
                *tasks = TaskSet::read_without(&order.data, format, options, positions.clone())?;
            } else if may_leave_out {
                tasks.trained_rows = Some(TrainedRows::All);
            }
            tasks.add_notices(
                overlap.notice("evaluated rows", are_left_out).into_iter().chain(notice),
            );
        }
        Ok(())
    }

    fn read(
        adapter: Option<PathBuf>,
        format: ModelFormat,
        order: &EvalOrder,
        options: &EvalOptions,
        left_out: BTreeSet<usize>,
    ) -> Result<Self> {
        let format = offering(options.format(format)?, options.toolbox.as_ref());
        let tasks = TaskSet::read_without(&order.data, &format, options, left_out)?;
        Ok(Self { adapter, format, tasks })
    }

    /// Returns its rows.
    #[must_use]
    pub fn tasks(&self) -> &TaskSet {
        &self.tasks
    }
}

/// Checks that all tasks fit the model's context. Returns their totals, and the notes for the user.
fn check_lengths(
    tasks: &TaskSet,
    codec: &TextCodec,
    spec: &ModelSpec,
    max_new_tokens: usize,
    stops: Stops<'_>,
) -> Result<(Workload, Vec<Notice>)> {
    let (mut workloads, mut refusal) = (Workloads::default(), None::<EngineError>);
    tasks.for_each(|item| {
        let task = Encoded::new(item, codec, spec, max_new_tokens)?;
        if let Some(prompt) = &task.prompt {
            let request = Request { prompt: prompt.to_vec(), max_new_tokens, ..Request::default() };
            request
                .check_prompt(spec.max_position_embeddings, spec.head_rows())
                .map_err(at(&task.item))?;
        }
        if refusal.is_none() && tasks.defaults.refuses_stopped_answers {
            refusal = refusal_of_default_stop(&task, stops, codec);
        }
        workloads.add(task, max_new_tokens);
        Ok(())
    })?;
    let (workload, limit) =
        (workloads.finish(), TokenLimit { tokens: max_new_tokens, key: LIMIT_KEY });
    if let Some(error) = refusal.filter(|_| workload.has_exact_match()) {
        return Err(error);
    }
    let notes = tasks.notes().iter().map(|line| Notice::from_line(line));
    let notes = notes.chain(workload.notices(limit)).collect();
    Ok((workload, notes))
}

/// A candidate that is ready for its tasks.
struct Prepared {
    adapter: Option<LoadedAdapter>,
    spec: ModelSpec,
    codec: TextCodec,
    tasks: TaskSet,
    baselines: Baselines,
    workload: Workload,
    limits: DecodeLimits,
    notes: Vec<Notice>,
}

/// Loaded base of an order.
pub struct Evaluator<'a> {
    order: &'a EvalOrder,
    options: &'a EvalOptions,
    model: Model,
    rewards: Option<Rewards<'a>>,
    scorers: Scorers,
    pub(super) device_name: String,
    pub(super) ops: Arc<dyn Backend>,
    /// Results of the base in earlier evaluations on this device.
    pub(super) base_cache: Option<ResultCache>,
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
        require_toolbox(options, options.toolbox.as_ref())?;
        let ops = decoding_backend(order.device, order.quantization)?;
        if let Some(limit) = order.memory_bytes_limit {
            ops.reserve(limit.0)?;
        }
        let limit = MemoryLimit::set(order.memory_bytes_limit, ops.counter());
        let device_name = ops.device_name().to_owned();
        let model = load_for_answers(&order.model, order.quantization, &ops, &options.streaming)?;
        let rewards = Rewards::load(options, &model, &order.model)?;
        let scorers = Scorers::new(&options.scoring_as(ScorerRole::Metric), &options.encoders)?;
        let memory = order.memory_bytes_limit;
        Ok(Self {
            order,
            options,
            model,
            rewards,
            scorers,
            device_name,
            ops,
            base_cache: None,
            memory,
            _limit: limit,
        })
    }

    /// Measures a candidate, and writes a JSON line for each answer to the empty `lines`. `observer`
    /// gets notes and scores external rewards; `on_progress` gets the share of the work that is done,
    /// in rows, and the number of rows.
    ///
    /// # Errors
    /// An adapter that does not fit, a row beyond the model's context, or a reward that fails;
    /// [`Stopped`](crate::EngineError::Stopped) if the observer requests it.
    pub fn measure(
        &mut self,
        candidate: Candidate,
        lines: impl Read + Write + Seek,
        observer: &mut dyn Observer,
        on_progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Report> {
        let prepared = self.prepare(candidate)?;
        prepared.notes.iter().for_each(|notice| observer.notice(notice.clone()));
        observer.event(TrainerEvent::Started {
            step: 0,
            steps_total: prepared.tasks.survey.rows as u64,
        });
        let recorder = self.run(&prepared, lines, observer, on_progress)?;
        let report = self.finish("answers", &prepared, recorder, observer)?;
        for scorer in self.scorers.unmeasured(&report.values) {
            observer.notice(unmeasured_warning(scorer));
        }
        if let Some(text) = report.tool_counts.warning(LIMIT_KEY) {
            observer.notice(Notice::warning(text));
        }
        if !report.has_scores() && self.options.all_scorers().next().is_none() {
            let warning = "no scores, because no row has an expected answer; name the \
                           columns `question` and `answer`, or train with a `completion_template`";
            observer.notice(Notice::warning(warning));
        }
        Ok(report)
    }

    /// Measures the loaded model without an adapter, asked like the model that gave `result` and on its rows. Returns
    /// `None` if that has no metric, or with a warning if it refuses a row or the rows have changed.
    ///
    /// # Errors
    /// As [`Self::measure`], except for those of the input.
    pub fn measure_base(
        &mut self,
        result: &Report,
        lines: impl Read + Write + Seek,
        observer: &mut dyn Observer,
        on_progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Option<Report>> {
        if !result.has_scores() {
            return Ok(None);
        }
        let format = ModelFormat::resolve(&self.order.model, None, None)?;
        let format = result.asking.applied_to(format)?;
        let report =
            Candidate::read(None, format, self.order, self.options, result.left_out.clone())
                .and_then(|base| base.tasks.require_rows(result.digest).map(|()| base))
                .and_then(|base| self.prepare(base))
                .and_then(|base| {
                    let recorder = self.run(&base, lines, observer, on_progress)?;
                    self.finish("answers of the base", &base, recorder, observer)
                });
        match report {
            Err(EngineError::Basic(BasicError::Input(why))) => {
                observer.notice(Notice::warning(format!("the base is not measured: {why}")));
                Ok(None)
            }
            report => report.map(Some),
        }
    }

    /// Returns the report. Says how many wrong answers did not end, since a base often goes on after a
    /// right one, and how many a stop text has spoiled. `what` names the answers.
    fn finish(
        &self,
        what: &str,
        of: &Prepared,
        recorder: Recorder<'_, impl Read + Write + Seek>,
        observer: &mut dyn Observer,
    ) -> Result<Report> {
        let (count, stops) = (recorder.cut_off, self.options.stops());
        if count > 0 {
            let (tokens, all) = (self.order.max_new_tokens, of.workload.answers);
            let more = if of.workload.has_raised_limits { " or more" } else { "" };
            let mut text =
                format!("{what} that were cut off at {tokens} tokens{more}: {count} of {all}");
            let first_lines_help = 2 * recorder.cut_off_without_first_line < count;
            if of.adapter.is_none() && stops.texts.is_empty() && first_lines_help {
                text += "; `--stop '\\n'` scores their first line";
            } else {
                text = format!("{text}; {LIMIT_KEY} raises the limit");
            }
            observer.notice(Notice::note(text));
        }
        let (trained_rows, left_out) = (of.tasks.trained_rows.clone(), of.tasks.left_out().clone());
        let report = Report { trained_rows, left_out, ..recorder.finish()? };
        stop_warnings(what, report.spoiled, stops).into_iter().for_each(|it| observer.notice(it));
        Ok(report)
    }

    /// Loads a candidate's adapter, checks its tasks and sizes the decoder for them.
    fn prepare(&mut self, Candidate { adapter, format, mut tasks }: Candidate) -> Result<Prepared> {
        let (order, model) = (self.order, &self.model);
        let adapter = adapter.as_deref().map(adapter::load).transpose()?;
        let warning = head_warning(&order.model, model.spec())?;
        let adapter = adapter.map(|adapter| LoadedAdapter::new(model, adapter)).transpose()?;
        let spec = AdaptedModel { model, adapter: adapter.as_ref() }.spec();
        let codec = TextCodec::of(format, &spec)?;
        tasks.drop_needless_blocks(&codec, &spec)?;
        let (workload, mut notes) =
            check_lengths(&tasks, &codec, &spec, order.max_new_tokens, self.options.stops())?;
        notes.extend(check_references(&tasks, self.options.all_scorers(), codec.markup(), true)?);
        notes.extend(warning.map(Notice::warning));

        let (answers, tokens) = (workload.answers, workload.tokens_max);
        let sizing = EvalSizing::new(&spec, order.quantization, order.device, answers, tokens);
        let mut tower = 0;
        if tasks.survey.has_images {
            let vision = codec.format().vision()?;
            tower =
                tower_inference_bytes(&spec, &vision, tokens, order.quantization, order.device).0;
        }
        // The sizing counts all weights on the GPU, and no tower.
        let saved = self.options.streaming.saved.0;
        if self.memory.is_none() {
            let useful = ByteSize(sizing.useful().0 + tower - saved);
            self.memory = take_free_memory(&*self.ops, useful)?;
        }
        let memory =
            self.memory.map(|all| ByteSize(all.0.saturating_add(saved).saturating_sub(tower)));
        let limits = sizing.limits(memory);
        notes.extend(slow_answers_note(&spec, &self.options.streaming).map(Notice::note));
        let baselines = Baselines::new(&tasks, self.options.eval_scorers(), codec.markup())?;
        Ok(Prepared { adapter, spec, codec, tasks, baselines, workload, limits, notes })
    }

    /// Measures the tasks in chunks, so that memory does not grow with the file.
    fn run<'p, F: Read + Write + Seek>(
        &mut self,
        prepared: &'p Prepared,
        lines: F,
        observer: &mut dyn Observer,
        on_progress: &mut dyn FnMut(usize, usize),
    ) -> Result<Recorder<'p, F>> {
        let Prepared { spec, codec, tasks, workload, limits, .. } = prepared;
        let _retain_blocks = RetainBlocks::begin();
        let (rows, mut done) = (tasks.survey.rows, 0);
        let mut advance = |count: usize| {
            done += count;
            progress::advance();
            on_progress(done * rows / workload.units.max(1), rows);
        };
        let reward_batch = self.options.online().map_or(1, |online| online.generation.batch);
        let chunk_tasks =
            (limits.sequences * CHUNK_TASKS_PER_SEQUENCE).next_multiple_of(reward_batch);
        let mut recorder = Recorder::new(codec, &prepared.baselines, lines);
        let (mut chunk, mut read) = (Vec::new(), 0);
        tasks.for_each(|item| {
            let mut task = Encoded::new(item, codec, spec, self.order.max_new_tokens)?;
            workload.restrict(&mut task);
            chunk.push(task);
            read += 1;
            if chunk.len() == chunk_tasks || read == tasks.survey.rows {
                self.run_chunk(prepared, &chunk, &mut recorder, observer, &mut advance)
                    .map_err(|halt| halt.into_error(0))?;
                chunk.clear();
            }
            Ok(())
        })?;
        Ok(recorder)
    }

    fn run_chunk(
        &mut self,
        prepared: &Prepared,
        chunk: &[Encoded],
        recorder: &mut Recorder<'_, impl Read + Write + Seek>,
        observer: &mut dyn Observer,
        advance: &mut dyn FnMut(usize),
    ) -> Result<(), Halt> {
        let Prepared { adapter, codec, tasks, limits, .. } = prepared;
        let measurement = Measurement {
            stops: self.options.stops(),
            has_probability: self.options.probability,
            weights: AdaptedModel { model: &self.model, adapter: adapter.as_ref() },
            codec,
            settings: &Settings {
                max_new_tokens: self.order.max_new_tokens,
                ..Settings::default()
            },
            limits: *limits,
            allocation: Allocation::AtOnceOnGpu,
            pass_tokens: limits.context_tokens,
            cache: self.base_cache.as_ref().filter(|_| adapter.is_none()),
            tools: self.options.toolbox.as_ref(),
            columns: tasks.survey.environment_columns(),
        };
        let answers =
            measurement.run(chunk, &mut recorder.scores, &mut recorder.shared, &mut |count| {
                advance(count);
                Halt::if_requested(observer)
            })?;
        let rows = (chunk, &tasks.survey.columns);
        let rewards = match &mut self.rewards {
            Some(rewards) => {
                Some(rewards.score(&mut self.model, codec, rows, &answers, observer)?)
            }
            None => None,
        };
        let rows = (chunk, &tasks.survey.scored_columns);
        let references = prepared.baselines.references.as_slice();
        // A scorer that changes during a run sees its end.
        let scores =
            self.scorers.score(rows, &answers, (references, codec.markup()), (1, 1), observer)?;
        Ok(recorder.add(chunk, &answers, rewards.as_ref(), &scores)?)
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
