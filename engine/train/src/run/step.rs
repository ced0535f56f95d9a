//! The loop: optimizer steps, each followed by an evaluation and a checkpoint if they are due.

use std::time::Instant;

use fleetune_compute::memory;
use fleetune_model::Trainable;
use fleetune_shared::recipe::{EvalStrategy, eval_metric_name};
use fleetune_shared::shared_tokens::{SHARED_TOKENS, SHARED_TOKENS_TOTAL};
use fleetune_shared::{RewardProgress, StepMetrics, TrainerEvent};

use super::progress::Run;
use crate::evaluate::{EVAL_LOSS, is_due};
use crate::optim::{Schedule, clip_factor};
use crate::step_source::{Halt, Metrics, Step};
use crate::{EngineError, Observer, Result};

impl Run<'_> {
    /// Runs all steps up to the end or the pause of a run that started at `begun`.
    pub(super) fn train(
        &mut self,
        begun: Instant,
        observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        let initial = self.evaluate_first(observer)?;
        self.first_metrics.extend(initial);
        if let Some(samples) = self.setup.sample_answers.as_ref().filter(|_| self.state.step == 0) {
            self.answers.base = samples.of_base(&self.model, self.cache.as_deref(), observer)?;
        }
        let (first, steps_total) = (self.state.step, self.state.steps_total);
        let schedule = Schedule::new(&self.setup.recipe.schedule, steps_total);
        observer.event(TrainerEvent::Started { step: first, steps_total });
        self.conclude_step(observer)?;
        while self.has_next_step() {
            let (step_begun, learning_rate) = (Instant::now(), schedule.rate(self.state.step));
            let (step, grad_norm) = self.step(learning_rate, observer)?;
            self.answers.current = String::new();
            self.state.unevaluated = Some(StepMetrics {
                step: self.state.step,
                loss: step.loss,
                grad_norm,
                learning_rate,
                supervised_tokens: step.supervised as u64,
                tokens_per_second: self.timing.count_step(step.tokens, step_begun, begun),
                epoch: step.epochs_done,
                extra: step
                    .metrics
                    .into_iter()
                    .chain(std::mem::take(&mut self.first_metrics))
                    .collect(),
            });
            self.conclude_step(observer)?;
            if self.has_next_step() {
                Halt::if_requested(observer)?;
            }
        }
        Ok(())
    }

    /// Evaluates the model before the first step: on its tasks, and on held-out data if the recipe
    /// requests it. Returns the metrics as the first step reports them, such as `initial_eval_loss`.
    fn evaluate_first(&mut self, observer: &mut dyn Observer) -> Result<Metrics, Halt> {
        let settings = &self.setup.recipe.evaluation;
        let mut found = Vec::from_iter(match self.state.step {
            0 if settings.on_start => self.measure(observer)?.unwrap_or_default(),
            0 if settings.strategy != EvalStrategy::No => self.measure_tasks(observer)?,
            _ => Metrics::new(),
        });
        if found.is_empty() {
            return Ok(Metrics::new());
        }
        self.answers.base = std::mem::take(&mut self.answers.current);
        let chosen = eval_metric_name(&settings.best.metric);
        found.sort_by_key(|(name, _)| *name != chosen);
        let parts: Vec<_> =
            found.iter().map(|(name, value)| format!("{name} {value:.4}")).collect();
        let message = format!("before the first step: {}", parts.join(", "));
        observer.event(TrainerEvent::Log { message });
        let finite = found.into_iter().filter(|(_, value)| value.is_finite());
        Ok(finite.map(|(name, value)| (format!("initial_{name}"), value)).collect())
    }

    /// Returns the metrics of the model on held-out data and tasks, or `None` without held-out data.
    fn measure(&mut self, observer: &mut dyn Observer) -> Result<Option<Metrics>, Halt> {
        let mut found = self.source.evaluate(&mut self.model, &self.state, observer)?;
        if let Some(found) = &mut found {
            found.extend(self.measure_tasks(observer)?);
        }
        Ok(found)
    }

    /// Returns the metrics of the model on its tasks, if it has any, and keeps its answers.
    fn measure_tasks(&mut self, observer: &mut dyn Observer) -> Result<Metrics, Halt> {
        let Some(tasks) = &self.setup.tasks else { return Ok(Metrics::new()) };
        let weights = (&mut self.model, self.initial.as_ref());
        let steps = (self.state.step, self.state.steps_total);
        let cache = self.cache.as_deref().filter(|_| self.state.step == 0);
        let (metrics, answers) = tasks.evaluate(weights, steps, cache, observer)?;
        self.answers.current = answers;
        Ok(metrics)
    }

    /// Runs one optimizer step. Returns it with the norm of its gradients before clipping.
    fn step(
        &mut self,
        learning_rate: f64,
        observer: &mut dyn Observer,
    ) -> Result<(Step, f64), Halt> {
        let Self { setup, model, source, optimizer, state, .. } = self;
        let (number, in_backward) = (state.step + 1, setup.recipe.optim.in_backward);
        let finite = |what, value: f64| match value.is_finite() {
            true => Ok(value),
            false => Err(EngineError::Diverged { step: number, what, value }),
        };
        if in_backward {
            optimizer.begin(learning_rate, 1.0);
        }
        // Sum of squares of the gradients that were already applied and freed.
        let mut squares = 0.0;
        let mut update_now = |trainable: &mut Trainable| {
            if !in_backward {
                return Ok(());
            }
            let norm = finite("grad_norm", optimizer.grad_norm(trainable.grad.as_ref())?)?;
            squares += norm * norm;
            optimizer.update(trainable)
        };
        let step = source.next(model, state, &mut update_now, observer);
        let mut step = step.inspect_err(|_| model.clear_gradients())?;
        finite("loss", step.loss)?;
        let norm = if in_backward {
            finite("grad_norm", squares.sqrt())?
        } else {
            let mut trainables = source.trainables();
            trainables.splice(0..0, model.trainables_mut());
            let grads = trainables.iter().filter_map(|trainable| trainable.grad.as_ref());
            let norm = finite("grad_norm", optimizer.grad_norm(grads)?)?;
            optimizer.step(trainables, learning_rate, clip_factor(setup.recipe.clip, norm))?;
            norm
        };
        source.updated(model, number)?;
        memory::check()?;

        state.count_step(step.loss, step.tokens, step.supervised);
        state.cursor = step.cursor;
        if let Some(shared) = &mut self.inputs.shared_prompts
            && let Some(tokens) = step.metrics.get(SHARED_TOKENS).copied()
        {
            shared.tokens += tokens as u64;
            step.metrics.insert(SHARED_TOKENS_TOTAL.into(), shared.tokens as f64);
        }
        Ok((step, norm))
    }

    /// Evaluates the last step if due, reports its metrics, and writes a checkpoint if due. A run
    /// that halts during the evaluation repeats it when it is resumed.
    fn conclude_step(&mut self, observer: &mut dyn Observer) -> Result<(), Halt> {
        let Some(mut metrics) = self.state.unevaluated.clone() else { return Ok(()) };
        let is_best = self.evaluate(&mut metrics, observer)?;
        self.state.unevaluated = None;
        self.state.totals.rewards = RewardProgress::after(self.state.totals.rewards, &metrics);
        if is_best {
            self.keep_best()?;
        }
        self.log.append(&metrics)?;
        observer.event(TrainerEvent::Step(metrics));
        // A pause writes the checkpoint of its step.
        if let Some(occasion) = self.occasion().filter(|_| !self.pauses()) {
            self.save(occasion, observer)?;
        }
        Ok(())
    }

    /// Evaluates the model if due, and adds the results to `metrics`. Returns whether the model is
    /// the best so far.
    fn evaluate(
        &mut self,
        metrics: &mut StepMetrics,
        observer: &mut dyn Observer,
    ) -> Result<bool, Halt> {
        let (settings, step) = (&self.setup.recipe.evaluation, self.state.step);
        let last = step == self.state.steps_total || self.pause_step == Some(step);
        if !is_due(settings, step, self.source.ends_epoch(&self.state), last) {
            return Ok(false);
        }
        observer.set_epoch(metrics.epoch);
        let Some(found) = self.measure(observer)? else {
            return Ok(false);
        };
        if let Some(value) = found.values().find(|value| !value.is_finite()) {
            return Err(EngineError::Diverged { step, what: EVAL_LOSS, value: *value }.into());
        }
        let best_metric = &mut self.state.best_metric;
        best_metric.eval_loss_last = found.get(EVAL_LOSS).copied();
        let value = found.get(&eval_metric_name(&settings.best.metric)).copied();
        best_metric.metric_last = value;
        let better = value.is_some_and(|value| best_metric.record(settings, step, value));
        metrics.extra.extend(found);
        Ok(better)
    }
}
