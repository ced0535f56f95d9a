//! Steps on the rows of a data set.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use fleetune_compute::memory;
use fleetune_compute::ops::int8::Products;
use fleetune_data::batch::TokenBatch;
use fleetune_data::steps::prefetch::TokenStep;
use fleetune_data::{Cursor, Dataset, Datasets, Loader, Prefetcher};
use fleetune_model::{Model, Trainable};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::Batching;
use fleetune_shared::weights::PARTIAL_REFERENCE_FILE;
use fleetune_shared::{Recipe, TrainOrder, TrainerEvent};

use crate::checkpoint::state::State;
use crate::evaluate::Evaluator;
use crate::largest_batch::LargestBatch;
use crate::links::Links;
use crate::objective_runner::{ObjectiveRunner, Reference, Weights};
use crate::parallel::{Gain, Gpus, Greeting, Number, Workers};
use crate::passes::{PassSource, Passes, Task, Totals};
use crate::pause::pause_step;
use crate::prompt_sharing::{self, PromptSharing};
use crate::result_cache::ResultCache;
use crate::setup::Setup;
use crate::step_source::{GradientHook, Halt, Metrics, Step, StepSource};
use crate::{EngineError, Observer, Result, trial_pass};

/// Files with the stored reference of the training rows and of the held-out rows.
const REFERENCES: [&str; 2] = ["reference.safetensors", "reference_held_out.safetensors"];

const REFERENCE_PHASE: &str = "computing reference log-probabilities";

/// Rules by which a run forms and computes its passes.
pub(crate) struct PassSettings {
    pub(crate) sharing: PromptSharing,
    /// Tokens up to which a pass takes the rows of a step, if it does.
    pub(crate) filled: Option<usize>,
    pub(crate) products: Products,
    /// Whether the division of a step into passes changes more than the rounding, apart from the objective.
    pub(crate) has_terms_per_pass: bool,
}

/// Source of steps whose rows a thread prepares in advance.
pub(crate) struct DatasetSteps<'a> {
    recipe: &'a Recipe,
    prefetcher: Prefetcher,
    /// Arranges a part of a step in passes.
    rows: Loader,
    /// Most tokens of a pass with several rows, if micro-batches are split.
    piece: Option<usize>,
    has_terms_per_pass: bool,
    gpus: Gpus,
    /// Whether the rows of a step compute a common prompt once.
    shares_prompts: bool,
    objective_runner: ObjectiveRunner<'a>,
    evaluator: Option<Evaluator<'a>>,
    /// Results of earlier runs. Both objectives share it.
    cache: Option<Rc<ResultCache>>,
    /// Whether the run resumes no checkpoint.
    is_new: bool,
    /// Steps of this process, until their references are computed in advance.
    ahead: Option<Loader>,
    /// Whether the run has further steps after those.
    pauses: bool,
    /// Result of the evaluation that gave the references of the held-out rows.
    initial_metrics: Option<Metrics>,
    /// Whether a new run tries its largest passes first.
    tries_passes: bool,
    /// Longest micro-batch of the data, unless the first step has one of the same size, as with
    /// packed rows. That step then serves as the probe, except for the checks of a GPU.
    trial: Option<TokenBatch>,
    /// Micro-batch with the most patches of images, if the longest has fewer.
    image_trial: Option<TokenBatch>,
    /// Pass with a shared prompt for the checks of a GPU, if the longest has none.
    prefix_trial: Option<TokenBatch>,
    largest: LargestBatch,
}

fn loader(recipe: &Recipe, batching: Batching, rows: &Dataset) -> Loader {
    Loader::new(rows, batching, recipe.data.sampling, recipe.seed)
}

impl<'a> DatasetSteps<'a> {
    /// Returns the optimizer steps of a run on `rows`.
    pub(crate) fn steps_total(recipe: &Recipe, rows: &Dataset) -> u64 {
        loader(recipe, recipe.batching, rows).steps_total(recipe.duration)
    }

    /// Creates a source that begins at the `resumed` position, or at the first row.
    pub(crate) fn open(
        order: &TrainOrder,
        setup: &'a Setup,
        PassSettings { sharing, filled, products, has_terms_per_pass }: PassSettings,
        data: &'a Datasets,
        resumed: Option<Cursor>,
        checks_gpu: bool,
        cache: Option<Rc<ResultCache>>,
    ) -> Result<Self> {
        let Setup { recipe, plan, .. } = setup;
        let piece = filled.or(plan.sub_batch_tokens(recipe, order.device));
        let mut batching = recipe.batching;
        if filled.is_some() {
            let micro_batch = batching.micro_batch * batching.accumulation;
            batching = Batching { micro_batch, accumulation: 1 };
        }
        let mut loader = loader(recipe, batching, &data.train).with_sub_batches(piece);
        let shares_prompts =
            sharing.training.map_or(Ok(false), |tokens| loader.share_prompts(tokens))?;
        let steps_total = loader.steps_total(recipe.duration);
        let last_step = pause_step(order, steps_total).unwrap_or(steps_total);
        let tries_passes = trial_pass::is_worthwhile(order, last_step);
        let trial = match resumed {
            _ if checks_gpu => Some(loader.longest_batch()?),
            None if tries_passes => loader.trial_batch()?,
            _ => None,
        };
        let image_trial =
            if checks_gpu || resumed.is_none() { loader.image_batch()? } else { None };
        resumed.map_or(Ok(()), |cursor| loader.seek(cursor))?;
        let borrowed = |batch: &TokenBatch| batch.tokens() - batch.tokens_computed();
        let prefix_trial = match &trial {
            Some(longest) if checks_gpu && shares_prompts && borrowed(longest) == 0 => {
                loader.clone().next_batches()?.into_iter().max_by_key(borrowed)
            }
            _ => None,
        };
        let evaluator = |rows| Evaluator::new(recipe, rows, piece, sharing.validation);
        let mut evaluator = data.held_out.as_ref().map(evaluator).transpose()?;
        if let (Some(evaluator), Some(rows)) = (&mut evaluator, &data.held_out) {
            evaluator
                .objective_runner
                .set_reference(Reference::new(order, recipe, rows, Products::Float), cache.clone());
        }
        let mut objective_runner = ObjectiveRunner::new(&recipe.objective, &data.train)?;
        let reference = Reference::new(order, recipe, &data.train, products);
        objective_runner.set_reference(reference, cache.clone());
        Ok(Self {
            recipe,
            evaluator,
            cache,
            is_new: resumed.is_none(),
            ahead: (objective_runner.pending_references() > 0).then(|| loader.clone()),
            rows: loader.clone(),
            piece,
            has_terms_per_pass,
            gpus: Gpus::default(),
            prefetcher: Prefetcher::spawn(loader),
            shares_prompts,
            objective_runner,
            pauses: last_step < steps_total,
            initial_metrics: None,
            tries_passes,
            trial,
            image_trial,
            prefix_trial,
            largest: LargestBatch::default(),
        })
    }

    /// Describes what a lead and its workers must have in common.
    pub(crate) fn greeting(&self, setup: &Setup, model: &Model, products: Products) -> Greeting {
        Greeting::of(setup, model, products, self.piece.filter(|_| self.has_terms_per_pass))
    }

    /// Divides all later passes with the workers behind `links`.
    pub(crate) fn lead(&mut self, links: Links, greeting: Greeting) {
        self.gpus = Gpus::with(Workers::new(links, greeting, Number::of(self.recipe)));
    }

    /// Returns the passes of a task on training rows, and the GPUs that compute them.
    fn training<'p>(
        &'p mut self,
        task: Task,
        each: GradientHook<'p>,
    ) -> (Passes<'p, 'a>, &'p mut Gpus) {
        let regroups = task.regroups(&self.recipe.objective, self.has_terms_per_pass);
        let runner = &mut self.objective_runner;
        (Passes { task, runner, rows: &self.rows, regroups, each }, &mut self.gpus)
    }

    /// Iterates over the objectives, each with the name of the file of its reference.
    fn references(
        &mut self,
        is_partial: bool,
    ) -> impl Iterator<Item = (&mut ObjectiveRunner<'a>, &'static str)> {
        let files = if is_partial { [PARTIAL_REFERENCE_FILE, REFERENCES[1]] } else { REFERENCES };
        let held_out = self.evaluator.as_mut().map(|evaluator| &mut evaluator.objective_runner);
        std::iter::once(&mut self.objective_runner).chain(held_out).zip(files)
    }

    /// Computes the pending references of the next `steps` steps.
    fn training_references(
        &mut self,
        model: &mut Model,
        mut steps: u64,
        observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        let Some(mut ahead) = self.ahead.take() else { return Ok(()) };
        let (begun, pending) = (Instant::now(), self.objective_runner.pending_references());
        let step_rows = self.recipe.batching.micro_batch * self.recipe.batching.accumulation;
        let phase =
            Phase::begin(REFERENCE_PHASE, step_rows.saturating_mul(steps as usize).min(pending));
        let mut keep = |_: &mut Trainable| Ok(());
        let (mut passes, gpus) = self.training(Task::References { of_held_out: false }, &mut keep);
        while let before @ 1.. = passes.runner.pending_references()
            && let Some(batches) = gpus.next_round(&mut ahead, &mut steps)?
        {
            gpus.run(&mut passes, model, &batches, &mut Totals::default(), observer)?;
            (passes.runner.pending_references()..before).for_each(|_| phase.advance());
        }
        let count = pending - self.objective_runner.pending_references();
        self.log_references(count, "rows", begun, observer);
        Ok(())
    }

    /// Computes the pending references of the held-out rows, by the first evaluation if one is due.
    fn held_out_references(
        &mut self,
        model: &mut Model,
        observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        let Some(evaluator) = &mut self.evaluator else { return Ok(()) };
        let (begun, pending) = (Instant::now(), evaluator.objective_runner.pending_references());
        if pending > 0 {
            let _phase = Phase::begin(REFERENCE_PHASE, 0);
            if self.is_new && self.recipe.evaluation.on_start {
                self.initial_metrics = self.evaluate_with(model, Weights::Initial, observer)?;
            } else {
                evaluator.keep_references(model, &mut self.gpus, observer)?;
            }
        }
        self.log_references(pending, "validation rows", begun, observer);
        Ok(())
    }

    fn log_references(
        &self,
        count: usize,
        rows: &str,
        begun: Instant,
        observer: &mut dyn Observer,
    ) {
        self.report_cache(observer);
        if count > 0 {
            let seconds = begun.elapsed().as_secs_f64();
            let mut message =
                format!("reference log-probabilities of {count} {rows} took {seconds:.1} s");
            if let Some(hits @ 1..) = self.cache.as_deref().map(ResultCache::take_hits) {
                message += &format!(", {hits} from the cache");
            }
            observer.event(TrainerEvent::Log { message });
        }
    }

    fn report_cache(&self, observer: &mut dyn Observer) {
        if let Some(cache) = &self.cache {
            cache.report(observer);
        }
    }

    /// Returns the metrics of the held-out rows, if there are any.
    fn evaluate_with(
        &mut self,
        model: &mut Model,
        weights: Weights,
        observer: &mut dyn Observer,
    ) -> Result<Option<Metrics>, Halt> {
        let Some(evaluator) = &mut self.evaluator else { return Ok(None) };
        // A checkpoint may bring references from another machine, which change the metrics.
        let cache = self.cache.as_deref().filter(|_| self.is_new && weights == Weights::Initial);
        // Those of several GPUs would change the bits of the runs that read them.
        let metrics = match cache.filter(|_| self.gpus.is_one()) {
            Some(cache) => evaluator.evaluate_cached(model, self.recipe, cache, observer)?,
            None => evaluator.evaluate(model, weights, &mut self.gpus, observer)?,
        };
        self.report_cache(observer);
        Ok(Some(metrics))
    }
}

impl<'a> PassSource<'a> for DatasetSteps<'a> {
    fn passes<'p>(&'p mut self, task: Task, each: GradientHook<'p>) -> Result<Passes<'p, 'a>> {
        if !task.is_of_held_out() {
            return Ok(self.training(task, each).0);
        }
        let evaluator = self.evaluator.as_mut();
        Ok(evaluator.ok_or_else(|| EngineError::internal("no validation rows"))?.passes(task, each))
    }
}

impl StepSource for DatasetSteps<'_> {
    fn begin(&mut self, model: &mut Model, observer: &mut dyn Observer) -> Result<(), Halt> {
        if self.tries_passes {
            self.try_passes(model, observer)?;
        }
        Ok(())
    }

    fn use_initial_weights(
        &mut self,
        model: &mut Model,
        steps: u64,
        observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        self.held_out_references(model, observer)?;
        self.training_references(model, steps, observer)
    }

    /// Runs the longest micro-batch of training and of an evaluation, and discards the gradients.
    fn try_passes(&mut self, model: &mut Model, observer: &mut dyn Observer) -> Result<()> {
        let _phase = Phase::begin("trying the longest micro-batch", 0);
        let trials = [self.trial.take(), self.image_trial.take(), self.prefix_trial.take()];
        let trials = Vec::from_iter(trials.into_iter().flatten());
        for longest in &trials {
            self.largest.record(longest, 1);
            trial_pass::run(model, |model, fingerprint| {
                let mut forget = |trainable: &mut Trainable| {
                    if self.recipe.optim.in_backward {
                        fingerprint.take_gradient(trainable)?;
                    }
                    Ok(())
                };
                let result =
                    self.objective_runner.forward_backward(model, longest, 1.0, &mut forget)?;
                fingerprint.add(result.loss);
                memory::check()
            })?;
        }
        if let Some(evaluator) = &self.evaluator {
            for batch in evaluator.largest()? {
                evaluator.objective_runner.evaluate(model, &batch)?;
                memory::check()?;
            }
        }
        let Some(longest) = trials.first() else { return Ok(()) };
        let rows = longest.cu_seqlens.len() - 1;
        let tokens = longest.tokens_computed();
        let tried = format!("dry run of the longest micro-batch: {rows} rows, {tokens} tokens");
        trial_pass::report(model, tried, observer);
        Ok(())
    }

    fn restore(&mut self, folder: &Path) -> Result<()> {
        let partial = folder.join(PARTIAL_REFERENCE_FILE);
        let is_partial = partial.try_exists().map_err(|e| EngineError::io(&partial, e))?;
        self.references(is_partial).try_for_each(|(it, file)| it.load_reference(&folder.join(file)))
    }

    fn save(&mut self, folder: &Path) -> Result<()> {
        let is_partial = self.pauses && self.objective_runner.pending_references() > 0;
        self.references(is_partial).try_for_each(|(it, file)| it.save_reference(&folder.join(file)))
    }

    /// The loss is summed over all micro-batches and divided once by the supervised tokens or
    /// completions of the step. The result therefore does not depend on how the rows are split into
    /// micro-batches and sub-batches.
    fn next(
        &mut self,
        model: &mut Model,
        state: &State,
        each: GradientHook<'_>,
        observer: &mut dyn Observer,
    ) -> Result<Step, Halt> {
        let step = state.step + 1;
        let TokenStep { batches, cursor, epochs_done } = self.prefetcher.next_step()?;
        let supervised: usize = batches.iter().map(|batch| batch.supervised()).sum();
        if supervised == 0 {
            return Err(Halt::Error(EngineError::input(format!(
                "step {step}: none of its rows has a supervised token, so there is nothing to learn"
            ))));
        }
        let units: usize = batches.iter().map(|batch| self.objective_runner.units(batch)).sum();
        let scale = 1.0 / units as f64;
        batches.iter().for_each(|batch| self.largest.record(batch, batches.len()));
        let mut totals = Totals::default();
        let mut each = |trainable: &mut Trainable| each(trainable);
        let (mut passes, gpus) =
            self.training(Task::Step { seed: self.recipe.seed, step, scale }, &mut each);
        let gain = gpus.run(&mut passes, model, &batches, &mut totals, observer)?;
        self.report_cache(observer);
        let tokens = batches.iter().map(|batch| batch.tokens()).sum();
        let mut metrics = totals.metrics.means();
        metrics.extend(gain.into_iter().flat_map(Gain::metrics));
        if self.shares_prompts {
            metrics.extend(prompt_sharing::metrics(&batches));
        }
        Ok(Step { loss: totals.loss * scale, tokens, supervised, metrics, cursor, epochs_done })
    }

    fn ends_epoch(&self, state: &State) -> bool {
        state.cursor.position == 0
    }

    fn evaluate(
        &mut self,
        model: &mut Model,
        state: &State,
        observer: &mut dyn Observer,
    ) -> Result<Option<Metrics>, Halt> {
        let weights = if state.step == 0 { Weights::Initial } else { Weights::Trained };
        if weights == Weights::Initial && self.initial_metrics.is_some() {
            return Ok(self.initial_metrics.take());
        }
        self.evaluate_with(model, weights, observer)
    }

    fn waited(&self) -> Duration {
        self.prefetcher.waited()
    }

    fn largest_batch(&self) -> Option<LargestBatch> {
        Some(self.largest)
    }
}
