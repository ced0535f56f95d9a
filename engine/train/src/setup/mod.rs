//! Preparation of a training run: recipe, data and trainable model.

pub(crate) mod base;
mod data;
pub(crate) mod dropout;
pub(crate) mod format;
mod images;
mod memory;
pub(crate) mod method;
mod products;
mod rollout_plan;

use std::collections::HashSet;
use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::ops::int8::Products;
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::sets::overlap::RowIds;
use fleetune_data::sets::row_count::has_more_rows;
use fleetune_data::{Dataset, Extent, FormatFiles, ModelFormat};
use fleetune_estimate::HostMemory;
use fleetune_estimate::run_plan::{RunPlan, has_terms_per_pass};
use fleetune_model::train_tower::train_tower;
use fleetune_model::{Model, Trainable};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::sample_answers::has_sample_answers;
use fleetune_shared::{
    AdapterConfig, BlobHash, ByteSize, Device, Estimate, ModelSpec, Notice, Recipe, TrainOrder,
    TrainerEvent,
};
use tempfile::NamedTempFile;

pub(crate) use self::data::{PromptData, TrainingData};
use self::rollout_plan::RolloutPlan;
use super::ends::Ends;
use super::{Observer, precision, stored, unsupported, unused_rows};
use crate::checkpoint::Inputs;
use crate::checkpoint::state::State;
use crate::encoder_folders::encoder_folders;
use crate::locked_memory::explain_refused_lock;
use crate::optim::Optimizer;
use crate::reward_check::RewardCheck;
use crate::sample_answers::SampleAnswers;
use crate::tasks::{TaskSizing, TrainingTasks, try_scorers};
use crate::trained_prompts::{TrainedPrompts, shares_split};
use crate::training_labels::{TrainingLabels, may_ask_training_rows};
use crate::validation_rows::ValidationRows;
use crate::{EngineError, Result};

/// Inputs of a training run, which its steps do not change.
pub(super) struct Setup {
    pub(super) recipe: Recipe,
    /// The recipe for estimates, which has the size of `init_adapter`, and offloads and streams as
    /// its memory requires.
    pub(super) sized: Recipe,
    /// How that recipe uses its memory.
    pub(super) plan: RunPlan,
    /// The same for the rollouts of a run on prompts.
    pub(super) rollouts: Option<RolloutPlan>,
    pub(super) ops: Arc<dyn Backend>,
    /// Arithmetic of the frozen linear layers in training passes.
    pub(super) products: Products,
    pub(super) data: TrainingData,
    /// Whether the rows of a data set may share a prefix. A resumed run keeps its passes.
    pub(super) shares_prefixes: bool,
    /// Tools that the model can call in rollouts and in tasks.
    pub(super) tools: Option<Toolbox>,
    /// Tasks that evaluations measure, if the recipe has any.
    pub(super) tasks: Option<TrainingTasks>,
    /// Prompts that show the result of a run without tasks, if the recipe asks for that.
    pub(super) sample_answers: Option<SampleAnswers>,
    /// Training rows that a classifier with tasks answers in doubt.
    pub(super) training_labels: Option<TrainingLabels>,
    /// Row of the [check of precision](precision).
    pub(super) precision_row: Vec<u32>,
    /// Format of sampled answers, if the run has any and the model has a tokenizer.
    pub(super) format: Option<ModelFormat>,
    /// Configuration of the trained adapter; `None` if the model itself is trained.
    pub(super) adapter: Option<AdapterConfig>,
    /// The format, as it is stored beside weights.
    pub(super) format_files: FormatFiles,
    /// Prompts of this run and of the weights that it starts from.
    pub(super) trained_prompts: TrainedPrompts,
    /// Record of the held-out rows, if there are any.
    pub(super) validation_rows: Option<ValidationRows>,
    /// Tokens that end the answers.
    pub(super) ends: Ends,
    /// Tells this base from another.
    pub(super) model_hash: BlobHash,
    /// Memory that the run may use, if it is limited.
    pub(super) memory: Option<ByteSize>,
    /// Host memory that the run must lock.
    host: HostMemory,
}

impl Setup {
    /// Prepares a run and its model, which is on the device of `ops`. `earlier` and `inputs` are
    /// those of the checkpoint that the run resumes from.
    pub(super) fn of(
        order: &TrainOrder,
        ops: Arc<dyn Backend>,
        (earlier, inputs): (Option<&State>, Option<&Inputs>),
        tools: Option<&Toolbox>,
        observer: &mut dyn Observer,
    ) -> Result<(Self, Model)> {
        let passes = memory::passes(order, inputs);
        let spec = fleetune_model::spec_of(&order.model)?;
        let mut recipe = fitted_recipe(order, &spec, earlier, observer)?;
        let continued = memory::with_continued_size(&recipe, &spec, order, observer);
        let (mut sized, mut plan, memory) =
            memory::plan(&continued, &spec, order, passes, &*ops, observer)?;
        if order.device == Device::Cuda && !recipe.quantization.computes_in_bf16() {
            let message = "computing in float32, which uses no tensor cores";
            observer.event(TrainerEvent::Log { message: message.into() });
        }
        let on_host = |sized: &Recipe, plan: &RunPlan| {
            sized.offloads_embedding(&spec, order.device) || plan.host_embedding.0 > 0
        };
        let loaded = (on_host(&sized, &plan), sized.streamed_blocks());
        let mut weights = base::read_ahead(order, &recipe, &spec, &ops, loaded)?;
        let tokenising = Phase::begin("tokenising rows", 0);
        let (format, mut data) = rows(order, (&recipe, &spec), earlier, tools, observer)?;
        let kept_whole = spec.is_recurrent() && inputs.is_some_and(|it| !it.recurrent_rows_share);
        let shares_prefixes = spec.shares_prefixes() && !kept_whole;
        if !shares_prefixes {
            data.keep_pairs_whole();
        }
        data.check_count(&recipe)?;
        let tasks =
            tasks(order, (&recipe, tools), (&spec, format.as_ref()), &data, None, observer)?;
        let vision = images::vision(&recipe, format.as_ref(), &data, tasks.as_ref(), observer)?;
        // The plan came first so that weights load meanwhile. A submitted recipe knew of its images.
        if recipe.vision() != vision.as_ref() {
            let continued = continued.with_vision(vision.clone());
            recipe = recipe.with_vision(vision);
            (sized, plan) =
                memory::plan_under(memory, &continued, &spec, order, passes, &*ops, observer)?;
            let wanted = (loaded.0 || on_host(&sized, &plan), sized.streamed_blocks());
            if wanted != loaded {
                // The first loader puts weights on the GPU for which the new plan has no memory.
                weights.map(base::loaded).transpose()?;
                weights = base::read_ahead(order, &recipe, &spec, &ops, wanted)?;
            }
        }
        drop(tokenising);
        let products = products::of_run(plan.int8, &spec, inputs, observer);
        let ends = ends(order, &recipe, (&spec, format.as_ref()), &data, observer)?;
        let format_files = format::files(format.as_ref(), &recipe)?;
        let trained_prompts = trained_prompts(order, &recipe, &data, observer)?;
        let validation_rows = data.held_out_rows().map(|rows| ValidationRows::of(&recipe, rows));
        let precision_row = precision::row((&recipe, products), &spec, format.as_ref())?;
        // Rows are tokenised for good, and a tokenizer takes much memory.
        let format_of_samples = format.clone().filter(|_| has_sample_answers(&recipe));
        let format_of_labels = format.clone().filter(|_| may_ask_training_rows(&recipe));
        let format = format.filter(|_| recipe.samples_answers());
        data.describe(&recipe, observer);
        if let Some(message) = fleetune_model::head_warning(&order.model, &spec)? {
            observer.event(TrainerEvent::Log { message });
        }
        if let Some(note) = dropout::dropout_note(&order.model, &recipe)? {
            observer.notice(note);
        }
        let host = plan.host(&spec, &sized, order.device);
        let explain = |error| explain_refused_lock(error, &host);
        let mut model = base::base(order, &recipe, weights, observer).map_err(explain)?;
        model.neftune_noise_alpha = recipe.neftune_noise_alpha;
        model.router_aux_loss_coef = recipe.balancing_weight(&spec);
        model.disable_dropout = recipe.objective.disables_dropout();
        let (adapter, tower) = method::make_trainable(&mut model, order, &recipe, observer)?;
        let model_hash = base::hash_of_models(order, &spec)?;
        if on_host(&sized, &plan) {
            memory::offload_embedding(&mut model, (&sized, memory), &mut plan, &*ops, observer)?;
        }
        // Only now is it certain where the embedding is.
        let sizing = TaskSizing { spec: &spec, recipe: &sized, device: order.device, memory, plan };
        let tasks = tasks.map(|it| it.fitted(sizing, inputs, observer));
        let rollouts = match &data {
            TrainingData::Prompts(prompts) => {
                Some(RolloutPlan::of(sizing, prompts, inputs, observer))
            }
            TrainingData::Rows(_) | TrainingData::Commands => None,
        };
        let sample_answers = match (&data, format_of_samples) {
            (TrainingData::Rows(rows), Some(format)) => {
                Some(SampleAnswers::new(rows, format, sizing)?)
            }
            _ => None,
        };
        let training_labels = match (&data, format_of_labels, &tasks) {
            (TrainingData::Rows(rows), Some(format), Some(tasks)) => {
                TrainingLabels::new(rows, format, sizing, tasks)?
            }
            _ => None,
        };
        if sample_answers.is_none() && has_sample_answers(&recipe) {
            observer.notice(Notice::note("without a tokenizer, the run gives no sample answers"));
        }
        model.set_training_products(products);
        model.memory_plan = plan.activations;
        model.move_to_device(ops.clone()).map_err(explain)?;
        if recipe.vision().is_some() {
            train_tower(&mut model, &tower, recipe.seed)?;
        }
        if sized.offloads(order.device) {
            memory::offload_activations(&mut model, &sized, &plan, &data)?;
        }
        let cannot_learn = |id, reserved: &[u32]| model.cannot_learn(id, reserved);
        ends.check_learnable(cannot_learn, &spec, &recipe.method, observer)?;
        Ok((
            Self {
                recipe,
                sized,
                plan,
                rollouts,
                ops,
                products,
                data,
                shares_prefixes,
                tools: tools.cloned(),
                tasks,
                sample_answers,
                training_labels,
                precision_row,
                format,
                adapter,
                format_files,
                trained_prompts,
                validation_rows,
                ends,
                model_hash,
                memory,
                host,
            },
            model,
        ))
    }

    /// Returns whether the division of a step into passes changes more than the rounding.
    pub(super) fn has_terms_per_pass(&self, spec: &ModelSpec) -> bool {
        let drops = self.adapter.as_ref().is_some_and(|adapter| adapter.lora_dropout > 0.0);
        has_terms_per_pass(spec, &self.sized, drops)
    }

    /// Returns whether the run's memory holds its estimate. With short rows it can fit without that.
    pub(super) fn holds_estimate(&self, spec: &ModelSpec, device: Device) -> bool {
        self.memory.is_none_or(|it| self.plan.estimate(spec, &self.sized, device).total() <= it)
    }

    /// Returns the estimate while a decoder answers tasks or samples, if that has grown beyond `estimate`.
    pub(super) fn answering_beyond(&self, estimate: Estimate) -> Option<Estimate> {
        let of_tasks = self.tasks.as_ref().and_then(|tasks| tasks.grown);
        let of_rollouts = self.rollouts.map(|rollouts| rollouts.estimate);
        let answering = of_tasks.into_iter().chain(of_rollouts).max_by_key(Estimate::total);
        answering.filter(|it| it.total() > estimate.total())
    }

    /// Creates the recipe's optimizer for `trainables`.
    pub(super) fn optimizer<'a>(
        &self,
        order: &TrainOrder,
        trainables: impl IntoIterator<Item = &'a mut Trainable>,
    ) -> Result<Optimizer> {
        let (recipe, peak) = (&self.recipe, self.recipe.schedule.learning_rate);
        Optimizer::new(self.ops.clone(), recipe.optim, peak, recipe.seed, &order.out, trainables)
            .map_err(|error| explain_refused_lock(error, &self.host))
    }

    /// Loads the base of `model` again, as it was before training. With `unfrozen`, the tensors that
    /// the run trains are among its trainables.
    pub(super) fn second_base(
        &self,
        order: &TrainOrder,
        model: &Model,
        unfrozen: bool,
        observer: &mut dyn Observer,
    ) -> Result<Model> {
        let weights = base::read_ahead(order, &self.recipe, model.spec(), &self.ops, (false, 0))?;
        let mut second = base::base(order, &self.recipe, weights, observer)?;
        second.keep_activations_like(model);
        second.disable_dropout = true;
        if unfrozen {
            method::unfreeze(&mut second, &self.recipe)?;
        }
        second.move_to_device(self.ops.clone())?;
        Ok(second)
    }
}

/// Loads the format and the data. A new run also says if it needs few of the rows; one that resumes
/// cannot change them.
fn rows(
    order: &TrainOrder,
    (recipe, spec): (&Recipe, &ModelSpec),
    earlier: Option<&State>,
    tools: Option<&Toolbox>,
    observer: &mut dyn Observer,
) -> Result<(Option<ModelFormat>, TrainingData)> {
    let has_more = |count| Ok(has_more_rows(&order.data, recipe, count, Extent::All)?);
    if earlier.is_none()
        && let Some(note) = unused_rows::before_loading(recipe, has_more)?
    {
        observer.notice(note);
    }
    let inherited = |order: &TrainOrder| format::inherited_with(order, tools);
    let (format, data) =
        format::with_data(order, (recipe, spec), inherited, earlier, None, observer)?;
    if let (None, TrainingData::Rows(sets)) = (earlier, &data)
        && let Some(note) = unused_rows::after_packing(recipe, &sets.train)
    {
        observer.notice(note);
    }
    Ok((format, data))
}

/// Returns the recipe that a run follows on its model.
pub(crate) fn fitted_recipe(
    order: &TrainOrder,
    spec: &ModelSpec,
    earlier: Option<&State>,
    observer: &mut dyn Observer,
) -> Result<Recipe> {
    let recipe = stored::recipe(&order.recipe, earlier, observer)?.fit_model(spec);
    let recipe = recipe.map_err(|e| EngineError::input(e.to_string()))?;
    unsupported::refuse(&recipe)?;
    Ok(recipe)
}

/// Hashes the prompts of a run, and adds those of the weights that it starts from.
fn trained_prompts(
    order: &TrainOrder,
    recipe: &Recipe,
    data: &TrainingData,
    observer: &mut dyn Observer,
) -> Result<TrainedPrompts> {
    let (earlier, warning) = TrainedPrompts::before(order, recipe)?;
    warning.into_iter().for_each(|warning| observer.notice(warning));
    let held_out = data.held_out_rows().filter(|_| shares_split(recipe));
    let marks = held_out.into_iter().flat_map(|rows| rows.prompt_ids().map(PromptId::held_out));
    let mut all = TrainedPrompts::of(data.trained_ids().chain(marks));
    all.append(earlier);
    Ok(all)
}

/// Finds the tokens that end the answers in `data`.
pub(crate) fn ends(
    order: &TrainOrder,
    recipe: &Recipe,
    (spec, format): (&ModelSpec, Option<&ModelFormat>),
    data: &TrainingData,
    observer: &mut dyn Observer,
) -> Result<Ends> {
    let tokenizer = format.map(ModelFormat::tokenizer);
    match data {
        TrainingData::Rows(rows) => {
            Ends::of(&rows.train, tokenizer, &order.model, spec, recipe, observer)
        }
        TrainingData::Prompts(prompts) => Ends::of_prompts(&prompts.train, tokenizer, spec),
        TrainingData::Commands => Ok(Ends::default()),
    }
}

/// Loads the recipe's `eval_tasks` or its held-out rows as tasks, or the first `limit` of them.
pub(crate) fn tasks(
    order: &TrainOrder,
    (recipe, tools): (&Recipe, Option<&Toolbox>),
    (spec, format): (&ModelSpec, Option<&ModelFormat>),
    data: &TrainingData,
    limit: Option<usize>,
    observer: &mut dyn Observer,
) -> Result<Option<TrainingTasks>> {
    let Some(settings) = &recipe.evaluation.tasks else { return Ok(None) };
    let missing = || EngineError::input("the file of `eval_tasks` is not among the job's inputs");
    let copy;
    let path = if settings.file().is_some() {
        order.data.tasks.as_deref().ok_or_else(missing)?
    } else {
        // A check of the first rows holds none out.
        let Some(rows) = data.held_out_rows() else { return Ok(None) };
        let (copied, cut) = copy_whole_rows(order, recipe, rows)?;
        if cut > 0 {
            let message = format!(
                "validation rows that `max_length` cuts are not answered: {cut}; raise `max_length` to score them"
            );
            observer.event(TrainerEvent::Log { message });
        }
        copy = copied;
        copy.path()
    };
    let resolve = || ModelFormat::resolve(&order.model, None, None);
    let format = format.cloned().map_or_else(resolve, Ok).map_err(|it| it.at("`eval_tasks`"))?;
    let (earlier, _) = TrainedPrompts::before(order, recipe)?;
    let trained = |ids: &RowIds| -> HashSet<PromptId> {
        // Held-out rows have been compared already.
        if settings.file().is_none() {
            return HashSet::new();
        }
        ids.among(data.trained_ids().chain(ids.all().filter(|id| earlier.has(*id))))
    };
    let (tasks, notes) = TrainingTasks::load(
        (path, limit, &trained),
        (recipe, settings.max_new_tokens),
        (format, tools),
        spec,
        &encoder_folders(order),
    )?;
    notes.iter().for_each(|line| observer.notice(Notice::from_line(line)));
    Ok(Some(tasks))
}

/// Tries the recipe's built-in scorers on `limit` of its tasks, and keeps the scores of `shown` rows.
/// A check of the first rows holds none out, so training rows stand in for them.
pub(crate) fn scorer_check(
    order: &TrainOrder,
    recipe: &Recipe,
    (format, data): (&ModelFormat, &TrainingData),
    limit: Option<usize>,
    shown: usize,
) -> Result<Option<RewardCheck>> {
    let Some(settings) = &recipe.evaluation.tasks else { return Ok(None) };
    let copy;
    let path = match data.held_out_rows().or(data.training_rows()) {
        Some(rows) if settings.file().is_none() => {
            copy = copy_whole_rows(order, recipe, rows)?.0;
            Some(copy.path())
        }
        _ => order.data.tasks.as_deref(),
    };
    path.map(|path| try_scorers((path, limit), recipe, format, shown)).transpose()
}

/// Copies the rows that `max_length` does not cut to a file, and also counts the others.
fn copy_whole_rows(
    order: &TrainOrder,
    recipe: &Recipe,
    rows: &Dataset,
) -> Result<(NamedTempFile, usize)> {
    let folder = if order.out.is_dir() { order.out.clone() } else { std::env::temp_dir() };
    let answer = recipe.objective.online().map_or(0, |it| it.generation.max_completion_length);
    let key = match recipe.eval_scorers() {
        [] => "`predict_with_generate`",
        _ => "`scorers`",
    };
    let copy = rows.copy_whole_rows(recipe.data.max_length - answer, &folder);
    Ok(copy.map_err(|error| error.at(key))?)
}
