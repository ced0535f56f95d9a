//! Training loop over optimizer steps.

use std::time::Instant;

use fleetune_compute::memory;
use fleetune_compute::memory::{MemoryLimit, RetainBlocks};
use fleetune_compute::open_backend;
use fleetune_data::{Loader, MicroBatch, Prefetcher, Step};
use fleetune_model::{DropoutState, Model, Trainable, write_stop_tokens};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{Method, Objective};
use fleetune_shared::{
    AdapterConfig, BestEvaluation, PeakSource, Recipe, StepMetrics, TrainOrder, TrainSummary,
    TrainerEvent, sub_batch_tokens,
};

use super::Observer;
use super::evaluate::{EVAL_LOSS, Evaluator, name_of};
use super::largest_batch::LargestBatch;
use super::metrics::MetricsLog;
use super::objective_runner::{MicroBatchResult, ObjectiveRunner};
use super::resume::{checkpoint_of, restore_adapter, restore_weights};
use super::setup::Setup;
use super::{best, result};
use crate::checkpoint;
use crate::checkpoint::{Occasion, State};
use crate::objective::MetricAccumulator;
use crate::optim::{Optimizer, Schedule, clip_factor};
use crate::{EngineError, Result};

const OPTIMIZER: &str = "optimizer.safetensors";
const REFERENCE: &str = "reference.safetensors";
const REFERENCE_HELD_OUT: &str = "reference_held_out.safetensors";

/// Runs a training order.
///
/// The observer receives all events except [`TrainerEvent::Failed`]. A failed run returns an error
/// and leaves only checkpoints and metrics in the output folder.
///
/// A run with `pause_at` ends there with [`TrainerEvent::Paused`], unless that is its last step.
///
/// `resume_from` is a checkpoint, or a folder of which the newest complete checkpoint is used. If
/// it is the output folder and has no checkpoint, a new run starts.
///
/// # Errors
/// Any [`EngineError`]; [`EngineError::Stopped`] after the observer requested a stop.
pub fn train(order: &TrainOrder, observer: &mut dyn Observer) -> Result<TrainSummary> {
    let begun = Instant::now();
    std::fs::create_dir_all(&order.out).map_err(|e| EngineError::io(&order.out, e))?;
    let ops = open_backend(order.device, 0, order.recipe.quantization.activations())?;
    let device = ops.device_name().to_owned();
    if let Some(limit) = order.memory_bytes_limit {
        ops.reserve(limit.0)?;
    }
    let _bound = MemoryLimit::set(order.memory_bytes_limit, ops.counter());
    let _retain_blocks = RetainBlocks::begin();
    let resume = checkpoint_of(order, observer)?;
    let earlier = resume.as_deref().map(State::read).transpose()?;
    let Setup {
        recipe,
        dataset,
        held_out,
        template,
        ends,
        mut model,
        adapter,
        model_hash,
        data_hash,
    } = Setup::of(order, &ops, earlier.as_ref(), observer)?;
    model.move_to_device(ops.clone())?;
    ends.check_learnable(&model, &recipe.method, observer)?;
    let estimate = fleetune_estimate::estimate_with_plan(
        model.spec(),
        &recipe,
        order.device,
        &model.memory_plan,
    );
    let piece = sub_batch_tokens(&recipe, order.device);
    let mut loader = Loader::new(&dataset, recipe.batching, recipe.data.sampling, recipe.seed)
        .with_sub_batches(piece);
    let steps_total = loader.steps_total(recipe.duration);
    let mut state = State::new(recipe.file(), steps_total, model_hash, data_hash);

    if let (Some(folder), Some(earlier)) = (&resume, earlier) {
        state.check_resumable(&earlier, folder)?;
        state = earlier;
        loader.seek(state.cursor)?;
        match adapter {
            Some(_) => restore_adapter(&mut model, folder)?,
            None => restore_weights(&mut model, &folder.join("model.safetensors"))?,
        }
    }
    let peak = recipe.schedule.learning_rate;
    let mut optimizer =
        Optimizer::new(ops, recipe.optim, peak, recipe.seed, &order.out, model.trainables_mut())?;
    if let Some(folder) = &resume {
        optimizer.restore(&folder.join(OPTIMIZER), state.step)?;
        if let Some(mark) = state.best_metric.best.filter(|_| recipe.evaluation.best.load_at_end) {
            if mark.step == state.step {
                best::save(&order.out, &model)?;
            } else {
                best::copy_from(folder, &order.out)?;
            }
        }
    }
    let evaluator = held_out
        .as_ref()
        .map(|rows| Evaluator::new(&recipe.evaluation, &recipe.objective, rows, piece));
    let evaluator = evaluator.transpose()?;
    // An interrupted run repeats the steps after this checkpoint.
    checkpoint::remove_after(&order.out, state.step)?;
    let log = MetricsLog::open(&order.out, state.step)?;
    let objective_runner = ObjectiveRunner::new(&recipe.objective, &dataset);
    // A resumed run has already shown that it fits into memory.
    let trial = if state.step == 0 { loader.trial_step()? } else { None };
    let mut run = Run {
        order,
        recipe: &recipe,
        model,
        adapter,
        prefetcher: Prefetcher::spawn(loader),
        objective_runner,
        evaluator,
        optimizer,
        state,
        log,
        largest: LargestBatch::default(),
        pause_step: order.pause_at.map(|part| pause_step(part, steps_total)),
        saved_at: Instant::now(),
        timed_step: None,
    };
    if run.state.step == 0 {
        run.probe_memory(trial, observer)?;
    }
    if run.stores_reference() {
        let Run { model, objective_runner, evaluator, .. } = &mut run;
        let held_out = evaluator.as_mut().map(|evaluator| &mut evaluator.objective_runner);
        for (objective_runner, file) in
            [(Some(objective_runner), REFERENCE), (held_out, REFERENCE_HELD_OUT)]
        {
            let Some(objective_runner) = objective_runner else { continue };
            match &resume {
                Some(folder) => objective_runner.load_reference(&folder.join(file))?,
                None => objective_runner.compute_reference(
                    model,
                    recipe.batching.micro_batch,
                    observer,
                )?,
            }
        }
    }

    run.evaluate_first(observer)?;

    let schedule = Schedule::new(&recipe.schedule, steps_total);
    let (first, tokens_before) = (run.state.step, run.state.totals.tokens);
    let (mut seconds, mut seconds_to_first_step) = (0.0, 0.0);
    observer.event(TrainerEvent::Started { step: first, steps_total });
    if !run.finish_step(steps_total, observer)? {
        return run.stop(observer);
    }
    while run.has_next_step(steps_total) {
        let step_begun = Instant::now();
        let Some(mut metrics) = run.step(&schedule, observer)? else {
            return run.stop(observer);
        };
        let step_seconds = step_begun.elapsed().as_secs_f64();
        seconds += step_seconds;
        metrics.tokens_per_second /= step_seconds;
        if run.state.step == first + 1 {
            seconds_to_first_step = begun.elapsed().as_secs_f64();
        }
        run.state.unevaluated = Some(metrics);
        let concluded = run.finish_step(steps_total, observer)?;
        if !concluded || (run.has_next_step(steps_total) && observer.stop_requested()) {
            return run.stop(observer);
        }
    }
    let paused = run.pauses(steps_total);
    if !paused {
        run.end(steps_total, observer)?;
    }

    let Run { model, adapter, state, prefetcher, largest, .. } = &run;
    let State { totals, best_metric, .. } = *state;
    let summary = TrainSummary {
        device,
        steps: state.step,
        loss_first: totals.loss_first,
        loss_last: totals.loss_last,
        trainable_parameters: model.trainables().map(|t| t.value.elem_count() as u64).sum(),
        tokens: totals.tokens,
        supervised_tokens: totals.supervised_tokens,
        rows: dataset.stats.rows,
        rows_dropped: dataset.stats.dropped,
        rows_truncated: dataset.stats.truncated,
        seconds,
        tokens_per_second: (totals.tokens - tokens_before) as f64 / f64::max(seconds, 1e-9),
        seconds_to_first_step,
        seconds_waited_for_data: prefetcher.waited().as_secs_f64(),
        estimate: Some(estimate),
        memory_bytes_peak: memory::peak(),
        peak_source: PeakSource::Trainer,
        measured_batch: largest.measured_batch(
            model.spec(),
            &recipe,
            order.device,
            &model.memory_plan,
        ),
        eval_loss_last: best_metric.eval_loss_last,
        eval_metric: match recipe.evaluation.best.load_at_end {
            true => best_metric.best.map(|best| best.value),
            false => best_metric.metric_last,
        },
        best: best_metric.best.map(|mark| BestEvaluation {
            step: mark.step,
            metric: name_of(&recipe.evaluation.best.metric),
            value: mark.value,
        }),
        ..TrainSummary::default()
    };
    if paused {
        let folder = run.write_checkpoint()?;
        observer.event(TrainerEvent::Paused { folder, summary: summary.clone() });
        return Ok(summary);
    }
    let summary = result::publish(&order.out, |folder| {
        let _phase = Phase::begin("writing the result", 0);
        result::save_final(folder, model, adapter.as_ref(), &order.model)?;
        if adapter.is_some() && recipe.file().adds_tokens() {
            result::save_tokenizer(folder, &order.model)?;
        }
        result::save_template(folder, template.as_deref())?;
        if adapter.is_none() {
            write_stop_tokens(folder, &ends.ids())?;
        }
        Ok(summary)
    })?;
    best::remove(&order.out)?;
    observer.event(TrainerEvent::Finished { summary: summary.clone() });
    Ok(summary)
}

/// Training run in progress. `state` always describes the last completed step.
struct Run<'a> {
    order: &'a TrainOrder,
    recipe: &'a Recipe,
    model: Model,
    adapter: Option<AdapterConfig>,
    prefetcher: Prefetcher,
    objective_runner: ObjectiveRunner<'a>,
    evaluator: Option<Evaluator<'a>>,
    optimizer: Optimizer,
    state: State,
    log: MetricsLog,
    /// Largest micro-batch trained in this process.
    largest: LargestBatch,
    /// Step at which the run pauses.
    pause_step: Option<u64>,
    /// Time of the last checkpoint, or of the start.
    saved_at: Instant,
    /// Step of the last checkpoint, if only the time caused it.
    timed_step: Option<u64>,
}

/// Returns the step that completes a part of a run.
fn pause_step(part: f64, steps_total: u64) -> u64 {
    ((part * steps_total as f64).ceil() as u64).clamp(1, steps_total)
}

impl Run<'_> {
    /// Whether another step follows.
    fn has_next_step(&self, steps_total: u64) -> bool {
        self.state.step < self.pause_step.unwrap_or(steps_total)
            && !self.state.best_metric.should_stop_early(&self.recipe.evaluation)
    }

    /// Whether a run without further steps is to continue later.
    fn pauses(&self, steps_total: u64) -> bool {
        self.pause_step.is_some_and(|pause| pause <= self.state.step)
            && self.state.step < steps_total
            && !self.state.best_metric.should_stop_early(&self.recipe.evaluation)
    }

    /// Probes the memory use with the longest micro-batch of the data, and discards the gradients.
    ///
    /// A run that does not fit into memory thus fails at its start. `longest` is `None` if the
    /// first step has a micro-batch of the same size, as with packed rows; that step then serves as
    /// the probe.
    fn probe_memory(
        &mut self,
        longest: Option<MicroBatch>,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let _phase = Phase::begin("trying the longest micro-batch", 0);
        let Some(longest) = longest else { return self.probe_evaluation_memory() };
        let in_backward = self.recipe.optim.in_backward;
        let mut forget = |trainable: &mut Trainable| {
            if in_backward {
                trainable.clear();
            }
            Ok(())
        };
        self.largest.record(&longest, 1);
        self.objective_runner.forward_backward(&mut self.model, &longest, 1.0, &mut forget)?;
        memory::check()?;
        self.model.clear_gradients();
        self.probe_evaluation_memory()?;
        let (rows, tokens) = (longest.cu_seqlens.len() - 1, longest.tokens_computed());
        let mut message =
            format!("dry run of the longest micro-batch: {rows} rows, {tokens} tokens");
        if memory::peak().0 > 0 {
            message += &format!(", {} at its peak", memory::peak());
        }
        observer.event(TrainerEvent::Log { message });
        Ok(())
    }

    /// Probes the memory use of an evaluation, as [`Self::probe_memory`] does for training.
    fn probe_evaluation_memory(&mut self) -> Result<()> {
        let Some(evaluator) = &self.evaluator else { return Ok(()) };
        evaluator.objective_runner.evaluate(&mut self.model, &evaluator.longest()?)?;
        memory::check()
    }

    /// Evaluates the model before the first step, if the recipe requests it.
    fn evaluate_first(&mut self, observer: &mut dyn Observer) -> Result<()> {
        if let Some(evaluator) = &mut self.evaluator
            && self.recipe.evaluation.on_start
            && self.state.step == 0
        {
            let Some(found) = evaluator.evaluate(&mut self.model, observer)? else {
                return Err(EngineError::Stopped { step: 0 });
            };
            let parts: Vec<_> =
                found.iter().map(|(name, value)| format!("{name} {value:.4}")).collect();
            let message = format!("before the first step: {}", parts.join(", "));
            observer.event(TrainerEvent::Log { message });
        }
        Ok(())
    }

    /// Returns whether the reference log-probabilities must be stored before the first step.
    ///
    /// This is the case if the recipe requests it, or if the initial model differs from the base
    /// without its adapter.
    fn stores_reference(&self) -> bool {
        let asked = match &self.recipe.objective {
            Objective::Dpo(dpo) => dpo.precompute_reference,
            Objective::Kto(kto) => kto.precompute_reference,
            _ => false,
        };
        let fresh = match &self.recipe.method {
            Method::Lora(lora) => lora.starts_as_identity() && self.order.init_adapter.is_none(),
            Method::Ia3(_) => self.order.init_adapter.is_none(),
            Method::Full | Method::Freeze(_) => false,
        };
        asked || !fresh
    }

    /// Runs one optimizer step, or returns `None` if the observer requested a stop before its end.
    ///
    /// `tokens_per_second` of the result is the number of tokens. The caller divides it by the
    /// duration.
    ///
    /// The loss is summed over all micro-batches and divided once by the supervised tokens or
    /// completions of the step. The result therefore does not depend on how the rows are split into
    /// micro-batches and sub-batches.
    fn step(
        &mut self,
        schedule: &Schedule,
        observer: &mut dyn Observer,
    ) -> Result<Option<StepMetrics>> {
        let step = self.state.step + 1;
        let Step { batches, cursor, epochs_done } = self.prefetcher.next_step()?;
        let supervised: usize = batches.iter().map(|batch| batch.supervised()).sum();
        if supervised == 0 {
            return Err(EngineError::input(format!(
                "step {step}: none of its rows has a supervised token, so there is nothing to learn"
            )));
        }
        let units: usize = batches.iter().map(|batch| self.objective_runner.units(batch)).sum();
        let scale = 1.0 / units as f64;
        let (mut sum, mut metrics) = (0.0, MetricAccumulator::default());
        let learning_rate = schedule.rate(step - 1);
        let in_backward = self.recipe.optim.in_backward;
        if in_backward {
            self.optimizer.begin(learning_rate, 1.0);
        }
        // Sum of squares of the gradients that were already applied and freed.
        let mut squares = 0.0;
        for (index, batch) in batches.iter().enumerate() {
            if index > 0 && observer.stop_requested() {
                self.model.clear_gradients();
                return Ok(None);
            }
            let (seed, micro_batch) = (self.recipe.seed, index as u64);
            self.largest.record(batch, batches.len());
            self.model.noise = Some(DropoutState { seed, step, micro_batch });
            let (model, optimizer) = (&mut self.model, &mut self.optimizer);
            let mut step_now = |trainable: &mut Trainable| {
                if !in_backward {
                    return Ok(());
                }
                let norm = optimizer.grad_norm(trainable.grad.as_ref())?;
                if !norm.is_finite() {
                    return Err(EngineError::Diverged { step, what: "grad_norm", value: norm });
                }
                squares += norm * norm;
                optimizer.update(trainable)
            };
            let MicroBatchResult { loss, metrics: extra } =
                self.objective_runner.forward_backward(model, batch, scale, &mut step_now)?;
            sum += loss;
            metrics.merge(extra);
        }
        let loss = sum * scale;
        let diverged = |what, value| Err(EngineError::Diverged { step, what, value });
        if !loss.is_finite() {
            return diverged("loss", loss);
        }
        let norm = if in_backward {
            squares.sqrt()
        } else {
            self.optimizer.grad_norm(self.model.trainables().filter_map(|t| t.grad.as_ref()))?
        };
        if !norm.is_finite() {
            return diverged("grad_norm", norm);
        }
        if !in_backward {
            let factor = clip_factor(self.recipe.clip, norm);
            self.optimizer.step(self.model.trainables_mut(), learning_rate, factor)?;
        }
        memory::check()?;

        let tokens: usize = batches.iter().map(|batch| batch.tokens()).sum();
        let State { totals, .. } = &mut self.state;
        if step == 1 {
            totals.loss_first = loss;
        }
        totals.loss_last = loss;
        totals.tokens += tokens as u64;
        totals.supervised_tokens += supervised as u64;
        self.state.step = step;
        self.state.cursor = cursor;
        Ok(Some(StepMetrics {
            step,
            loss,
            grad_norm: norm,
            learning_rate,
            supervised_tokens: supervised as u64,
            tokens_per_second: tokens as f64,
            epoch: epochs_done,
            extra: metrics.means(),
        }))
    }

    /// Evaluates the last step if due, reports its metrics, and writes a checkpoint if due.
    ///
    /// Returns `false` if the observer requested a stop during the evaluation. The resumed run
    /// repeats the evaluation.
    fn finish_step(&mut self, steps_total: u64, observer: &mut dyn Observer) -> Result<bool> {
        let Some(mut metrics) = self.state.unevaluated.take() else { return Ok(true) };
        let Some(kept) = self.evaluate(&mut metrics, steps_total, observer)? else {
            self.state.unevaluated = Some(metrics);
            return Ok(false);
        };
        self.log.append(&metrics)?;
        observer.event(TrainerEvent::Step(metrics));
        let (settings, unsaved) = (self.recipe.checkpointing, self.saved_at.elapsed());
        if let Some(occasion) = checkpoint::occasion(settings, self.state.step, kept, unsaved) {
            self.save(occasion, observer)?;
        }
        Ok(true)
    }

    /// Evaluates the model if due, and adds the results to `metrics`.
    ///
    /// Returns whether the model was saved as the best so far, or `None` if the observer requested
    /// a stop.
    fn evaluate(
        &mut self,
        metrics: &mut StepMetrics,
        steps_total: u64,
        observer: &dyn Observer,
    ) -> Result<Option<bool>> {
        let Some(evaluator) = &mut self.evaluator else { return Ok(Some(false)) };
        let (settings, step) = (&self.recipe.evaluation, self.state.step);
        let last = step == steps_total || self.pause_step == Some(step);
        if !evaluator.is_due(step, self.state.cursor.position == 0, last) {
            return Ok(Some(false));
        }
        let Some(found) = evaluator.evaluate(&mut self.model, observer)? else { return Ok(None) };
        if let Some(value) = found.values().find(|value| !value.is_finite()) {
            return Err(EngineError::Diverged { step, what: EVAL_LOSS, value: *value });
        }
        let best_metric = &mut self.state.best_metric;
        best_metric.eval_loss_last = found.get(EVAL_LOSS).copied();
        let value = found.get(&name_of(&settings.best.metric)).copied();
        best_metric.metric_last = value;
        let better = value.is_some_and(|value| best_metric.record(settings, step, value));
        metrics.extra.extend(found);
        let keep = better && settings.best.load_at_end;
        if keep {
            best::save(&self.order.out, &self.model)?;
        }
        Ok(Some(keep))
    }

    /// Logs an early stop, and restores the best model if the recipe requests it.
    fn end(&mut self, steps_total: u64, observer: &mut dyn Observer) -> Result<()> {
        let State { step, best_metric, .. } = self.state;
        let mut log = |message| observer.event(TrainerEvent::Log { message });
        let settings = &self.recipe.evaluation;
        let Some(mark) = best_metric.best else { return Ok(()) };
        let name = name_of(&settings.best.metric);
        if step < steps_total {
            log(format!(
                "ended early after step {step} of {steps_total}: {} evaluations without a better {name} than {:.4} after \
                 step {}",
                best_metric.evaluations_without_improvement, mark.value, mark.step
            ));
        }
        if settings.best.load_at_end && mark.step != step {
            best::restore(&self.order.out, &mut self.model)?;
            log(format!(
                "the result is the model after step {}, {name} {:.4}",
                mark.step, mark.value
            ));
        }
        Ok(())
    }

    /// Writes a checkpoint and deletes the oldest ones above the limit. Keeps the best checkpoint
    /// if the recipe restores the best model.
    fn save(&mut self, occasion: Occasion, observer: &mut dyn Observer) -> Result<()> {
        let folder = self.write_checkpoint()?;
        observer.event(TrainerEvent::Checkpoint { step: self.state.step, folder });
        self.saved_at = Instant::now();
        let timed_step = (occasion == Occasion::Time).then_some(self.state.step);
        if let Some(replaced) = std::mem::replace(&mut self.timed_step, timed_step) {
            checkpoint::remove(&self.order.out, replaced)?;
        }
        let limit = self.recipe.checkpointing.save_total_limit + usize::from(timed_step.is_some());
        checkpoint::prune(&self.order.out, limit, self.best_step())
    }

    /// Returns the step of the best model, if the recipe restores it.
    fn best_step(&self) -> Option<u64> {
        let best = self.state.best_metric.best.filter(|_| self.recipe.evaluation.best.load_at_end);
        best.map(|mark| mark.step)
    }

    /// Writes a checkpoint and returns the name of its folder.
    fn write_checkpoint(&self) -> Result<String> {
        let _phase = Phase::begin("writing a checkpoint", 0);
        let best = self.best_step();
        checkpoint::write(&self.order.out, &self.state, |folder| {
            result::save(folder, &self.model, self.adapter.as_ref(), &self.order.model)?;
            if best.is_some_and(|best| best != self.state.step) {
                best::copy_into(folder, &self.order.out)?;
            }
            self.objective_runner.save_reference(&folder.join(REFERENCE))?;
            if let Some(evaluator) = &self.evaluator {
                evaluator.objective_runner.save_reference(&folder.join(REFERENCE_HELD_OUT))?;
            }
            self.optimizer.save(&folder.join(OPTIMIZER))
        })
    }

    /// Stops the run, with a checkpoint of the last completed step.
    fn stop(mut self, observer: &mut dyn Observer) -> Result<TrainSummary> {
        let step = self.state.step;
        if step > 0 && !self.order.out.join(checkpoint::name_of(step)).exists() {
            self.save(Occasion::Regular, observer)?;
        }
        Err(EngineError::Stopped { step })
    }
}
