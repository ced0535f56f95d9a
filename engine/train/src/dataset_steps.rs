//! Steps on the rows of a data set.

use std::path::Path;
use std::time::Duration;

use fleetune_compute::memory;
use fleetune_data::internal::{
    TokenBatch, TokenStep, image_batch, longest_batch, prefetched_step, trial_batch,
};
use fleetune_data::{Cursor, Dataset, Datasets, Loader, Prefetcher};
use fleetune_estimate::internal::RunPlan;
use fleetune_model::{DropoutState, Model, Trainable};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{Method, Objective};
use fleetune_shared::{Recipe, TrainOrder};

use crate::checkpoint::state::State;
use crate::evaluate::Evaluator;
use crate::largest_batch::LargestBatch;
use crate::objective::MetricAccumulator;
use crate::objective_runner::{MicroBatchResult, ObjectiveRunner};
use crate::step_source::{GradientHook, Halt, Metrics, Step, StepSource};
use crate::{EngineError, Observer, Result, trial_pass};

/// Files with the stored reference of the training rows and of the held-out rows.
const REFERENCES: [&str; 2] = ["reference.safetensors", "reference_held_out.safetensors"];

/// Source of steps whose rows a thread prepares in advance.
pub(crate) struct DatasetSteps<'a> {
    recipe: &'a Recipe,
    prefetcher: Prefetcher,
    objective_runner: ObjectiveRunner<'a>,
    evaluator: Option<Evaluator<'a>>,
    /// Whether the reference log-probabilities are computed once, before the first step.
    stores_reference: bool,
    /// Rows in each pass that computes them.
    reference_rows: usize,
    /// Longest micro-batch of the data, unless the first step has one of the same size, as with
    /// packed rows. That step then serves as the probe, except for the checks of a GPU.
    trial: Option<TokenBatch>,
    /// Micro-batch with the most patches of images, if the longest has fewer.
    image_trial: Option<TokenBatch>,
    largest: LargestBatch,
}

fn loader(recipe: &Recipe, rows: &Dataset) -> Loader {
    Loader::new(rows, recipe.batching, recipe.data.sampling, recipe.seed)
}

impl<'a> DatasetSteps<'a> {
    /// Returns the optimizer steps of a run on `rows`.
    pub(crate) fn steps_total(recipe: &Recipe, rows: &Dataset) -> u64 {
        loader(recipe, rows).steps_total(recipe.duration)
    }

    /// Creates a source that begins at the `resumed` position, or at the first row.
    pub(crate) fn open(
        order: &TrainOrder,
        recipe: &'a Recipe,
        plan: &RunPlan,
        data: &'a Datasets,
        resumed: Option<Cursor>,
        checks_gpu: bool,
    ) -> Result<Self> {
        let piece = plan.sub_batch_tokens(recipe, order.device);
        let mut loader = loader(recipe, &data.train).with_sub_batches(piece);
        let trial = match resumed {
            _ if checks_gpu => Some(longest_batch(&loader)?),
            Some(_) => None,
            None => trial_batch(&loader)?,
        };
        let image_trial =
            if checks_gpu || resumed.is_none() { image_batch(&loader)? } else { None };
        resumed.map_or(Ok(()), |cursor| loader.seek(cursor))?;
        let evaluator = |rows| Evaluator::new(recipe, rows, piece);
        Ok(Self {
            recipe,
            evaluator: data.held_out.as_ref().map(evaluator).transpose()?,
            prefetcher: Prefetcher::spawn(loader),
            objective_runner: ObjectiveRunner::new(&recipe.objective, &data.train)?,
            stores_reference: stores_reference(recipe, order),
            reference_rows: plan.pass_rows.unwrap_or(recipe.batching.micro_batch),
            trial,
            image_trial,
            largest: LargestBatch::default(),
        })
    }

    /// Iterates over the objectives that store their reference, each with the name of its file.
    fn references(&mut self) -> impl Iterator<Item = (&mut ObjectiveRunner<'a>, &'static str)> {
        let held_out = self.evaluator.as_mut().map(|evaluator| &mut evaluator.objective_runner);
        let all = std::iter::once(&mut self.objective_runner).chain(held_out).zip(REFERENCES);
        all.filter(|_| self.stores_reference)
    }
}

/// Returns whether the recipe asks for a stored reference, or the initial model differs from the
/// base without its adapter.
fn stores_reference(recipe: &Recipe, order: &TrainOrder) -> bool {
    let asked = match &recipe.objective {
        Objective::Dpo(dpo) => dpo.precompute_reference,
        Objective::Kto(kto) => kto.precompute_reference,
        _ => false,
    };
    let fresh = match &recipe.method {
        Method::Lora(lora) => lora.starts_as_identity() && order.init_adapter.is_none(),
        Method::Ia3(_) => order.init_adapter.is_none(),
        Method::Full | Method::Freeze(_) => false,
    };
    asked || !fresh
}

impl StepSource for DatasetSteps<'_> {
    fn begin(&mut self, model: &mut Model, observer: &mut dyn Observer) -> Result<(), Halt> {
        self.try_passes(model, observer)?;
        let rows = self.reference_rows;
        Ok(self.references().try_for_each(|(it, _)| it.compute_reference(model, rows, observer))?)
    }

    /// Runs the longest micro-batch of training and of an evaluation, and discards the gradients.
    fn try_passes(&mut self, model: &mut Model, observer: &mut dyn Observer) -> Result<()> {
        let _phase = Phase::begin("trying the longest micro-batch", 0);
        let trials = Vec::from_iter(self.trial.take().into_iter().chain(self.image_trial.take()));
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
        self.references().try_for_each(|(it, file)| it.load_reference(&folder.join(file)))
    }

    fn save(&mut self, folder: &Path) -> Result<()> {
        self.references().try_for_each(|(it, file)| it.save_reference(&folder.join(file)))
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
        let TokenStep { batches, cursor, epochs_done } = prefetched_step(&mut self.prefetcher)?;
        let supervised: usize = batches.iter().map(|batch| batch.supervised()).sum();
        if supervised == 0 {
            return Err(Halt::Error(EngineError::input(format!(
                "step {step}: none of its rows has a supervised token, so there is nothing to learn"
            ))));
        }
        let units: usize = batches.iter().map(|batch| self.objective_runner.units(batch)).sum();
        let scale = 1.0 / units as f64;
        let (mut sum, mut metrics) = (0.0, MetricAccumulator::default());
        for (micro_batch, batch) in (0..).zip(&batches) {
            if micro_batch > 0 {
                Halt::if_requested(observer)?;
            }
            self.largest.record(batch, batches.len());
            model.noise = Some(DropoutState { seed: self.recipe.seed, step, micro_batch });
            let MicroBatchResult { loss, metrics: extra } =
                self.objective_runner.forward_backward(model, batch, scale, each)?;
            sum += loss;
            metrics.merge(extra);
        }
        let tokens = batches.iter().map(|batch| batch.tokens()).sum();
        Ok(Step {
            loss: sum * scale,
            tokens,
            supervised,
            metrics: metrics.means(),
            cursor,
            epochs_done,
        })
    }

    fn ends_epoch(&self, state: &State) -> bool {
        state.cursor.position == 0
    }

    fn evaluate(
        &mut self,
        model: &mut Model,
        _: &State,
        observer: &mut dyn Observer,
    ) -> Result<Option<Metrics>, Halt> {
        self.evaluator.as_mut().map(|evaluator| evaluator.evaluate(model, observer)).transpose()
    }

    fn waited(&self) -> Duration {
        self.prefetcher.waited()
    }

    fn largest_batch(&self) -> Option<LargestBatch> {
        Some(self.largest)
    }
}
