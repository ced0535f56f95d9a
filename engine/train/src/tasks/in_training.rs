//! Tasks of a recipe's `eval_tasks`, measured on the weights that are being trained.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::Cursor;
use std::path::Path;

use fleetune_analysis::labels::are_labels_beside_long;
use fleetune_analysis::spoiled::{SpoiledRows, Spoiler};
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::rows::options::plain_text_in;
use fleetune_data::sets::overlap::{Overlap, RowIds};
use fleetune_data::{Markup, ModelFormat, Reply};
use fleetune_estimate::RunDecoders;
use fleetune_estimate::run_plan::RunPlan;
use fleetune_estimate::task_decoder::TaskDecoder;
use fleetune_model::Model;
use fleetune_model::decode::driver::Allocation;
use fleetune_model::generate::{AdaptedModel, Likelihood, Settings, TextCodec};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::settings::scorer::{HasScorers, ScorerRole};
use fleetune_shared::recipe::{
    Objective, eval_metric_name, is_metric_of_labels, is_task_metric, task_metrics,
};
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::tool_use::is_tool_metric;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, ModelSpec, Notice, Recipe, TrainerEvent,
};

use super::baselines::Baselines;
use super::divergence::{EVAL_KL, kl_divergence};
use super::encode::{Encoded, at, size_hint};
use super::item::{Expected, Item, Texts};
use super::measure::{Measurement, PHASE};
use super::options::EvalOptions;
use super::read::{TaskSet, file_options_of};
use super::records::write_records;
use super::references::check_references;
use super::report::Recorder;
use super::scorers::{Scorers, unmeasured_warning};
use super::scores::Scores;
use super::stops::Stops;
use super::workload::{TokenLimit, Workload};
use crate::checkpoint::Inputs;
use crate::encoder_folders::EncoderFolders;
use crate::initial_weights::InitialWeights;
use crate::result_cache::ResultCache;
use crate::step_source::{Halt, Metrics};
use crate::{EngineError, Observer, Result};

/// Checks that items give the recipe's `metric_for_best_model`, if that is a metric of tasks. Each
/// comes with whether its answer is generated. `advice` makes their expected answers fit the limit.
fn require_metric<'a>(
    items: impl Iterator<Item = (&'a Item, bool)>,
    advice: Option<String>,
    recipe: &Recipe,
) -> Result<()> {
    let mut scores = Scores::default();
    for (item, is_answered) in items {
        if let Some(texts) = &item.texts {
            scores.count_texts(texts, &[Likelihood { sum: 0.0, tokens: 1 }]);
        }
        if is_answered && item.is_judged() {
            scores.count_answer(false);
        }
    }
    let measured = metrics(&scores.values());
    let metric = eval_metric_name(&recipe.evaluation.best.metric);
    if is_task_metric(&metric) && !is_metric_of_labels(&metric) && !measured.contains_key(&metric) {
        return Err(EngineError::input(format!(
            "the rows of `eval_tasks` give `{}`, but not `{metric}`; choose one of these metrics, or add rows \
             with `choices` for accuracy, or with `answer` or `pattern` for exact match, which training rows give \
             if most answers fit `eval_max_new_tokens`{}",
            Vec::from_iter(measured.into_keys()).join("`, `"),
            advice.map(|it| format!("; {it}")).unwrap_or_default()
        )));
    }
    Ok(())
}

/// Returns whether the loss of the tasks would be that of the held-out rows again, and selects nothing.
fn repeats_eval_loss(recipe: &Recipe) -> bool {
    let settings = &recipe.evaluation;
    matches!(recipe.objective, Objective::Sft(_))
        && settings.tasks.as_ref().is_some_and(|tasks| tasks.file().is_none())
        && eval_metric_name(&settings.best.metric) != "eval_tasks_loss"
}

/// Checks that the tasks expect labels, if the recipe's `metric_for_best_model` needs them. `advice` makes their
/// expected answers fit the limit.
fn require_labels(
    tasks: &[Encoded],
    markup: Markup,
    advice: Option<String>,
    recipe: &Recipe,
) -> Result<()> {
    let of_reply = |task: &Encoded| match task.prompt.as_ref().and(task.item.expected.as_ref())? {
        Expected::Message(message) => {
            let reply = Reply::of_message(message, markup);
            Some(if reply.tool_calls().is_empty() { reply.content } else { String::new() })
        }
        Expected::Pattern(_) => Some(String::new()),
        Expected::AnyOf(texts) => texts.first().cloned(),
        Expected::Set(set) => Some(set.to_string()),
    };
    let of_choice = |task: &Encoded| match task.item.texts.as_ref()? {
        Texts::Choices { choices, answer, .. } => Some(choices[*answer].clone()),
        Texts::Bare(_) | Texts::Example(_) => None,
    };
    if !is_metric_of_labels(&recipe.evaluation.best.metric) {
        return Ok(());
    }
    let judged = Vec::from_iter(tasks.iter().filter(|it| it.item.is_judged()));
    if let Some(advice) = advice.filter(|_| !judged.is_empty())
        && judged.iter().all(|it| it.is_long_training_row())
    {
        return Err(EngineError::input(format!(
            "`eval_macro_f1` needs labels, but no expected answer fits the token limit; {advice}"
        )));
    }
    let mut expected = Vec::from_iter(
        judged.iter().filter_map(|it| Some((of_reply(it)?, it.tokens_needed.is_some()))),
    );
    if expected.is_empty() {
        expected.extend(tasks.iter().filter_map(of_choice).map(|it| (it, false)));
    }
    if are_labels_beside_long(expected.iter().map(|it| (it.0.as_str(), it.1))) {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "`eval_macro_f1` needs labels, which the {} expected answers of generated replies or choices \
         are not: 2 to 1,000 different short lines, with two rows for each on average; evaluate on \
         more rows, or choose `eval_exact_match`",
        expected.len()
    )))
}

/// Returns the prompts and images among those of some tasks that a run or an earlier stage trains on.
type FindTrained<'a> = &'a dyn Fn(&RowIds) -> HashSet<PromptId>;

/// Reads the tasks at `path` without those that are `trained` on, unless no other row remains.
fn new_tasks(
    path: &Path,
    format: &ModelFormat,
    options: &EvalOptions,
    trained: FindTrained<'_>,
) -> Result<TaskSet> {
    let mut set = TaskSet::read(path, format, options)?;
    let trained = trained(&set.row_ids);
    let is_trained = |id: PromptId| trained.contains(&id);
    let overlap = Overlap::by(&set.row_ids, is_trained);
    let are_left_out = options.leaves_out_trained_rows() && overlap.leaves_new_rows();
    if are_left_out {
        set = TaskSet::read_without(path, format, options, set.positions_of(is_trained))?;
    }
    set.add_notices(overlap.notice("rows of `eval_tasks`", are_left_out));
    Ok(set)
}

/// Returns scores by their names in a training run.
fn metrics(values: &[(impl AsRef<str>, f64)]) -> Metrics {
    let values = BTreeMap::from_iter(values.iter().map(|(name, value)| (name.as_ref(), *value)));
    let named = |(name, own): (&str, &str)| Some((name.to_owned(), *values.get(own)?));
    task_metrics().filter_map(named).collect()
}

/// Facts of a run that decide the size of the decoder of its tasks.
#[derive(Clone, Copy)]
pub(crate) struct TaskSizing<'a> {
    pub(crate) spec: &'a ModelSpec,
    /// The recipe for estimates.
    pub(crate) recipe: &'a Recipe,
    pub(crate) device: Device,
    /// Memory that the run may use, if it is limited.
    pub(crate) memory: Option<ByteSize>,
    pub(crate) plan: RunPlan,
}

/// Tasks of a run. Unless they are sampled, they give the values of `fleetune eval`.
pub(crate) struct TrainingTasks {
    tasks: Vec<Encoded>,
    /// Rows of their file that are left out, because they are trained on.
    trained_rows: Option<TrainedRows>,
    workload: Workload,
    scorers: Scorers,
    baselines: Baselines,
    /// Columns that the scorers get.
    columns: BTreeSet<String>,
    /// Full name of `metric_for_best_model`.
    selecting: String,
    codec: TextCodec,
    tools: Option<Toolbox>,
    limits: DecodeLimits,
    /// Whether the run's memory has decided those limits.
    follows_memory: bool,
    settings: Settings,
    /// Memory of the device while the run answers, if the decoder is larger than estimates assume.
    pub(crate) grown: Option<Estimate>,
}

impl TrainingTasks {
    /// Reads and tokenises the recipe's tasks from `path`, so that an unusable row fails the run at
    /// its start. Returns them with notes about rows that are left out.
    ///
    /// # Errors
    /// [`EngineError::input`] for a row that is invalid, measures nothing or does not fit
    /// `max_length`, or if no row gives `metric_for_best_model`.
    pub(crate) fn load(
        (path, limit, trained): (&Path, Option<usize>, FindTrained<'_>),
        (recipe, max_new_tokens): (&Recipe, usize),
        (format, tools): (ModelFormat, Option<&Toolbox>),
        spec: &ModelSpec,
        encoders: &EncoderFolders,
    ) -> Result<(Self, Vec<String>)> {
        let options = EvalOptions {
            toolbox: tools.cloned(),
            ..EvalOptions::of_training(recipe, path, limit)?
        };
        let mut set = new_tasks(path, &format, &options, trained)?;
        set.check_graded().map_err(EngineError::input)?;
        let (codec, limits) = (TextCodec::of(format, spec)?, DecodeLimits::for_tasks(recipe));
        set.drop_needless_blocks(&codec, spec)?;
        let encode = |item| Encoded::new(item, &codec, spec, max_new_tokens);
        let mut tasks = set.items()?.into_iter().map(encode).collect::<Result<Vec<_>>>()?;
        let token_limit = TokenLimit { tokens: max_new_tokens, key: "`eval_max_new_tokens`" };
        let judged = Workload::of(&tasks, max_new_tokens);
        tasks.iter_mut().for_each(|task| judged.restrict(task));
        // Rows beyond the limit can give the metric.
        let is_whole = set.reached_limit().is_none();
        if is_whole {
            // A score that is 0 for all weights selects nothing.
            let can_be_right =
                |task: &Encoded| task.prompt.is_some() && !task.is_long_training_row();
            let items = tasks.iter().map(|task| (&task.item, can_be_right(task)));
            require_metric(items, judged.limit_advice(token_limit), recipe)?;
            require_labels(&tasks, codec.markup(), judged.limit_advice(token_limit), recipe)?;
        }
        for task in &tasks {
            check_length(task, codec.format(), limits.context_tokens, max_new_tokens)
                .map_err(at(&task.item))?;
        }
        if repeats_eval_loss(recipe) {
            tasks.iter_mut().filter(|it| it.item.has_loss()).for_each(|it| it.item.texts = None);
        }
        let workload = Workload::of(&tasks, max_new_tokens);
        let mut notes = set.notes().to_vec();
        if recipe.evaluation.tasks.as_ref().is_some_and(|tasks| tasks.file().is_none()) {
            // They are held-out rows, whose own notes say this already.
            let unread = set.survey.unread_note();
            notes.retain(|it| Some(it) != unread.as_ref() && !set.survey.warnings.contains(it));
        }
        notes.extend(workload.notices(token_limit).iter().map(ToString::to_string));
        let text = plain_text_in(path, file_options_of(&set))?;
        notes.extend(text.and_then(|it| it.warning("sample_by:")).map(|it| it.to_string()));
        let of_references =
            check_references(&set, recipe.eval_scorers(), codec.markup(), is_whole)?;
        notes.extend(of_references.iter().map(ToString::to_string));
        let temperature = if recipe.keys().eval_do_sample == Some(true) { 1.0 } else { 0.0 };
        let settings =
            Settings { max_new_tokens, temperature, seed: recipe.seed, ..Settings::default() };
        let scorers = Scorers::new(&options.scoring_as(ScorerRole::Metric), encoders)?;
        let baselines = Baselines::new(&set, recipe.eval_scorers(), codec.markup())?;
        let columns = set.survey.scored_columns;
        let selecting = eval_metric_name(&recipe.evaluation.best.metric);
        let grown = None;
        Ok((
            Self {
                tasks,
                trained_rows: set.trained_rows,
                workload,
                scorers,
                baselines,
                columns,
                selecting,
                codec,
                tools: options.toolbox,
                limits,
                follows_memory: false,
                settings,
                grown,
            },
            notes,
        ))
    }

    /// Writes the records of its scores beside some weights.
    pub(crate) fn write_records(&self, folder: &Path) -> Result<()> {
        let mut spoiled = SpoiledRows::default();
        for task in self.tasks.iter().filter(|task| task.prompt.is_some()) {
            spoiled.add(task.is_cut_off().then_some(Spoiler::OverTokenLimit).as_slice());
        }
        let marks = ScoreMarks { validation: spoiled.mark(), ..ScoreMarks::default() };
        let corrections =
            self.workload.corrections.iter().copied().chain(self.baselines.correction());
        write_records(folder, &corrections.collect(), &marks, self.trained_rows.as_ref())
    }

    /// Returns a warning if the scores up to a `checkpoint` were measured by other rules.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub(crate) fn rules_warning(&self, checkpoint: &Path) -> Result<Option<Notice>> {
        let path = checkpoint.join(ScoreRules::FILE);
        let has_record = path.try_exists().map_err(|error| EngineError::io(&path, error))?;
        let warning = "the checkpoint's scores of tasks are from before the corrections of version \
                       0.8.0, so later ones are not comparable with them; if they choose the best \
                       weights, train again from the start";
        Ok((!has_record && !self.workload.corrections.is_empty()).then(|| Notice::warning(warning)))
    }

    /// Returns whether the completions are sampled, and so give a KL divergence.
    pub(crate) fn are_sampled(&self) -> bool {
        self.settings.temperature > 0.0
    }

    /// Returns whether a task has an image.
    pub(crate) fn have_images(&self) -> bool {
        self.tasks.iter().any(|task| {
            task.prompt.iter().any(|prompt| !prompt.image_runs().is_empty())
                || task.rows.iter().any(|row| !row.image_runs().is_empty())
        })
    }

    /// Sizes the decoder. `earlier` are the inputs of the checkpoint that the run resumes.
    pub(crate) fn fitted(
        self,
        TaskSizing { spec, recipe, device, memory, plan }: TaskSizing<'_>,
        earlier: Option<&Inputs>,
        observer: &mut dyn Observer,
    ) -> Self {
        let Workload { answers, tokens_max, .. } = self.workload;
        let decoders = RunDecoders::new(spec, recipe, device, memory);
        let recorded = earlier.and_then(|inputs| inputs.task_decoder);
        let decoder = TaskDecoder::of(spec, recipe, device, answers, tokens_max);
        // A run that has begun with other limits goes on with them.
        let open = decoder.zip(memory).filter(|_| earlier.is_none() || recorded.is_some());
        let limits = match open {
            Some((decoder, memory)) => {
                // The estimates count an embedding that the plan has moved to host memory.
                decoder.limits(ByteSize(memory.0.saturating_add(plan.host_embedding.0)), recorded)
            }
            None => decoders.tasks(answers, tokens_max),
        };
        let estimate = plan.on_device(decoders.estimate(&limits));
        if open.is_some() && answers > 0 {
            let message = format!(
                "evaluations decode up to {} answers at a time in a KV cache of {} tokens, and the \
                 run needs about {}; `per_device_eval_batch_size` sets another number",
                limits.sequences,
                limits.cache_tokens,
                estimate.total()
            );
            observer.event(TrainerEvent::Log { message });
        }
        let is_larger = limits.cache_tokens > self.limits.cache_tokens
            || limits.batch_tokens > self.limits.batch_tokens
            || limits.sequences > self.limits.sequences;
        let grown = is_larger.then_some(estimate);
        Self { limits, follows_memory: open.is_some(), grown, ..self }
    }

    /// Returns the limits of the decoder.
    pub(crate) fn limits(&self) -> DecodeLimits {
        self.limits
    }

    /// Returns the limits of the decoder if the memory has decided them. Checkpoints keep them.
    pub(crate) fn limits_by_memory(&self) -> Option<DecodeLimits> {
        self.follows_memory.then_some(self.limits)
    }

    /// Returns the metrics of the model, and its answers as JSON lines. `steps` has the completed
    /// optimizer steps and those of the whole run. `cache` is given if the model has its initial weights.
    pub(crate) fn evaluate(
        &self,
        (model, initial): (&mut Model, Option<&InitialWeights>),
        steps: (u64, u64),
        cache: Option<&ResultCache>,
        observer: &mut dyn Observer,
    ) -> Result<(Metrics, String), Halt> {
        let measurement = Measurement {
            stops: Stops::default(),
            has_probability: false,
            weights: AdaptedModel { model, adapter: None },
            codec: &self.codec,
            settings: &self.settings,
            limits: self.limits,
            allocation: Allocation::AtOnce,
            pass_tokens: 0,
            cache,
            tools: self.tools.as_ref(),
            columns: &self.columns,
        };
        let phase = Phase::begin(PHASE, self.workload.units);
        let mut lines = Vec::new();
        let mut recorder = Recorder::new(&self.codec, &self.baselines, Cursor::new(&mut lines));
        let answers = measurement.run(
            &self.tasks,
            &mut recorder.scores,
            &mut recorder.shared,
            &mut |count| {
                (0..count).for_each(|_| phase.advance());
                Halt::if_requested(observer)
            },
        )?;
        if let Some(cache) = cache {
            cache.report(observer);
            if let hits @ 1.. = cache.take_hits() {
                let message = format!("{hits} answers before the first step are from the cache");
                observer.event(TrainerEvent::Log { message });
            }
        }
        let scores = self.scorers.score(
            (&self.tasks, &self.columns),
            &answers,
            (self.baselines.references.as_slice(), self.codec.markup()),
            steps,
            observer,
        )?;
        recorder.add(&self.tasks, &answers, None, &scores)?;
        let values = recorder.finish()?.values;
        for scorer in self.scorers.unmeasured(&values) {
            // The values before the first step select nothing.
            if steps.0 > 0 && eval_metric_name(&scorer.name) == self.selecting {
                return Err(Halt::Reward(EngineError::input(format!(
                    "{} scored no row, so it cannot select the best model",
                    scorer.title()
                ))));
            }
            observer.notice(unmeasured_warning(scorer));
        }
        let mut found = metrics(&values);
        let is_own = |name: &str| is_tool_metric(name) || self.scorers.names().any(|it| it == name);
        let scored = values.iter().filter(|(name, _)| is_own(name));
        found.extend(scored.map(|(name, value)| (eval_metric_name(name), *value)));
        drop(phase);
        if let Some(initial) = initial {
            let kl = kl_divergence((model, initial), (&self.tasks, &answers), steps.0, observer)?;
            found.extend(kl.map(|value| (EVAL_KL.to_owned(), value)));
        }
        Ok((found, String::from_utf8_lossy(&lines).into_owned()))
    }
}

/// Checks that a task fits `max_length` tokens, for which the run's memory is estimated.
fn check_length(
    task: &Encoded,
    format: &ModelFormat,
    max_length: usize,
    max_new_tokens: usize,
) -> Result<()> {
    // The right answer of a training row fits `max_length` if the row does.
    let is_in_row =
        task.item.is_training_row && !task.item.lacks_reply && task.reference_tokens.is_none();
    let prompt = task.prompt.as_ref().filter(|_| !is_in_row);
    // The decoder ends an answer at `max_length`, which must leave room for the expected one.
    let needed = task.tokens_needed.max(task.reference_tokens);
    let max_new_tokens = task.raised_limit.and(needed).unwrap_or(max_new_tokens);
    let why = match (prompt.map(|prompt| prompt.len()), task.longest_row()) {
        (Some(prompt), _) if prompt + max_new_tokens > max_length => format!(
            "a question of {prompt} tokens and an answer of {max_new_tokens} exceed `max_length` {max_length}; \
             raise it, or lower `eval_max_new_tokens`"
        ),
        (_, longest) if longest > max_length => format!(
            "a row of {longest} tokens exceeds `max_length` {max_length}; raise it, or shorten the row"
        ),
        _ => return Ok(()),
    };
    let hint = size_hint(&task.item, format)?;
    Err(EngineError::input(format!("{why}{hint}")))
}
