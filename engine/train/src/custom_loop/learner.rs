//! Passes and optimizer steps of a loop.

use std::path::Path;
use std::time::Instant;

use fleetune_compute::memory;
use fleetune_compute::ops::int8::Products;
use fleetune_model::{Model, Policy};
use fleetune_shared::loop_commands::{AdamStep, FILE_PREFIX, Loss, Reply, Row};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{AdamW, Clip};
use fleetune_shared::{StepMetrics, TrainOrder, TrainSummary, TrainerEvent, sub_batch_tokens};
use serde::{Deserialize, Serialize};

use super::batches::{self, LoopRow};
use super::gradients;
use crate::checkpoint::state::State;
use crate::metrics::{METRICS, StepLog};
use crate::objective::token_loss;
use crate::optim::{Optimizer, clip_factor};
use crate::run::{OPTIMIZER, Start, Timing};
use crate::setup::Setup;
use crate::step_source::Halt;
use crate::{Observer, Result, report, result, trial_pass};

/// Largest norm of the gradients. Adam squares them in f32, and an infinite moment never decays.
const GRAD_NORM_MAX: f64 = 1e18;

/// Sums over the backward passes since the last optimizer step.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct OpenStep {
    loss: f64,
    /// Sum of the absolute weights or advantages.
    weight: f64,
    tokens: usize,
    /// Positions whose weight is not 0.
    supervised: usize,
    /// Norm of the accumulated gradients.
    grad_norm: f64,
}

impl OpenStep {
    fn add(&mut self, rows: &[LoopRow], loss: f64, grad_norm: f64) {
        self.loss += loss;
        self.grad_norm = grad_norm;
        for weight in rows.iter().flat_map(|row| &row.weights) {
            self.weight += f64::from(weight.abs());
            self.tokens += 1;
            self.supervised += usize::from(*weight != 0.0);
        }
    }

    /// Returns the loss per unit of weight. For cross-entropy that is the loss of `task: sft`.
    fn mean_loss(&self) -> f64 {
        if self.supervised == 0 { 0.0 } else { self.loss / self.weight }
    }
}

/// The trained model with its optimizer.
pub(super) struct Learner<'a> {
    order: &'a TrainOrder,
    setup: &'a Setup,
    pub(super) model: Model,
    optimizer: Optimizer,
    pub(super) state: State,
    /// Present if, and only if, all trainables have a gradient.
    pub(super) open_step: Option<OpenStep>,
    /// Whether the GPU still needs its trial pass.
    needs_trial: bool,
    log: StepLog,
    timing: Timing,
    begun: Instant,
    /// End of the last step. The duration of a step includes sampling and the user's own code.
    stepped_at: Instant,
}

fn gradients_file() -> String {
    format!("{FILE_PREFIX}gradients.safetensors")
}

impl<'a> Learner<'a> {
    /// Creates the optimizer, and reads its state and the gradients of `open_step` from the checkpoint.
    pub(super) fn open(
        order: &'a TrainOrder,
        setup: &'a Setup,
        (mut model, state): (Model, State),
        start: &Start,
        open_step: Option<OpenStep>,
    ) -> Result<Self> {
        let mut optimizer = setup.optimizer(order, model.trainables_mut())?;
        if let Some(folder) = start.checkpoint() {
            optimizer.restore(&folder.join(OPTIMIZER), state.step)?;
            if open_step.is_some() {
                gradients::read(&folder.join(gradients_file()), &mut model)?;
            }
        }
        Ok(Self {
            order,
            setup,
            needs_trial: trial_pass::checks_gpu(&model),
            model,
            optimizer,
            log: StepLog::open(&order.out.join(METRICS), state.step)?,
            state,
            open_step,
            timing: Timing::default(),
            begun: start.begun,
            stepped_at: Instant::now(),
        })
    }

    /// Computes a batch. After a refusal or a stop from `before_pass`, the gradients are as before.
    pub(super) fn forward(
        &mut self,
        rows: &[LoopRow],
        loss: Loss,
        backward: bool,
        before_pass: impl FnMut() -> Result<(), Halt>,
    ) -> Result<Reply, Halt> {
        if !backward {
            return self.passes(rows, loss, false, before_pass);
        }
        if self.needs_trial && self.open_step.is_none() {
            self.try_pass(rows)?;
        }
        let backup = gradients::Backup::of(&self.model)?;
        let outcome = self.accumulate(rows, loss, before_pass);
        if matches!(outcome, Ok(Reply::Refused(_)) | Err(Halt::Stop)) {
            backup.restore(&mut self.model)?;
        }
        outcome
    }

    /// Checks the GPU with the largest pass of a batch. The loop's own weights may all be 0, so it takes 1.
    fn try_pass(&mut self, rows: &[LoopRow]) -> Result<()> {
        let passes = batches::split(rows, self.pass_tokens()).into_iter().map(batches::micro_batch);
        let Some(batch) = passes.max_by_key(|batch| batch.tokens_computed()) else { return Ok(()) };
        let trained = vec![true; batch.tokens_computed()];
        trial_pass::run(&mut self.model, |model, _| {
            model.forward_backward_tokens(&batch, &trained, |_, _| 1.0).map(drop)
        })?;
        self.needs_trial = false;
        Ok(())
    }

    /// Adds the gradients of a batch to the open step.
    fn accumulate(
        &mut self,
        rows: &[LoopRow],
        loss: Loss,
        before_pass: impl FnMut() -> Result<(), Halt>,
    ) -> Result<Reply, Halt> {
        // As in PyTorch, weights of 0 give gradients of 0, with which Adam still makes a step.
        for trainable in self.model.trainables_mut() {
            trainable.gradient()?;
        }
        let reply = self.passes(rows, loss, true, before_pass)?;
        let Reply::Forward { loss, .. } = reply else { return Ok(reply) };
        let grads = self.model.trainables().filter_map(|trainable| trainable.grad.as_ref());
        let norm = self.optimizer.grad_norm(grads)?;
        if !(0.0..=GRAD_NORM_MAX).contains(&norm) {
            return Ok(Reply::Refused(format!(
                "the norm of the gradients is {norm:e}, expected at most {GRAD_NORM_MAX:e}; check the \
                 weights, advantages and logprobs of this batch"
            )));
        }
        self.open_step.get_or_insert_default().add(rows, loss, norm);
        Ok(reply)
    }

    fn passes(
        &mut self,
        rows: &[LoopRow],
        loss: Loss,
        backward: bool,
        mut before_pass: impl FnMut() -> Result<(), Halt>,
    ) -> Result<Reply, Halt> {
        let passes = batches::split(rows, self.pass_tokens());
        let phase = Phase::begin("computing a batch", passes.len());
        let (mut logprobs, mut sum) = (Vec::with_capacity(rows.len()), 0.0);
        for pass in passes {
            before_pass()?;
            let mut logps = self.pass(pass, loss, backward)?.into_iter();
            memory::check()?;
            for row in pass {
                let logps = Vec::from_iter(logps.by_ref().take(row.tokens.len()));
                match row_loss(loss, row, &logps) {
                    Ok(of_row) => sum += of_row,
                    Err(why) => {
                        return Ok(Reply::Refused(format!("row {}: {why}", logprobs.len())));
                    }
                }
                logprobs.push(logps.iter().map(|logp| *logp as f32).collect());
            }
            phase.advance();
        }
        Ok(Reply::Forward { logprobs, loss: sum })
    }

    /// Returns the tokens of a pass. They do not depend on the free memory, so a replay rounds alike.
    fn pass_tokens(&self) -> usize {
        let recipe = &self.setup.recipe;
        let micro_batch = recipe.batching.micro_batch * recipe.data.max_length;
        sub_batch_tokens(recipe, self.order.device).map_or(micro_batch, |it| it.min(micro_batch))
    }

    /// Runs one pass, and returns the log-probability of the target at each position, or 0 without one.
    fn pass(&mut self, rows: &[LoopRow], loss: Loss, backward: bool) -> Result<Vec<f64>> {
        let batch = batches::micro_batch(rows);
        let weights = rows.iter().flat_map(|row| &row.weights);
        let trained = Vec::from_iter(weights.map(|weight| *weight != 0.0));
        if !backward || !trained.contains(&true) {
            let labelled =
                self.model.token_logps(&batch, Policy::Learning, Products::Float, false)?.logps;
            return Ok(batches::at_all_positions(&batch, labelled));
        }
        let places = rows.iter().flat_map(|row| (0..row.tokens.len()).map(move |at| (row, at)));
        let places = Vec::from_iter(places);
        self.model.forward_backward_tokens(&batch, &trained, |position, logp| {
            let (row, at) = places[position];
            token_loss(loss, row, at, logp).1
        })
    }

    /// Runs an optimizer step and reports it, unless there are no gradients.
    pub(super) fn step(&mut self, adam: AdamStep, observer: &mut dyn Observer) -> Result<Reply> {
        let Some(open) = self.open_step.take() else {
            return Ok(Reply::Step { step: self.state.step, grad_norm: None });
        };
        let AdamStep { learning_rate, beta1, beta2, eps, weight_decay, grad_clip_norm } = adam;
        let clip = Clip(Some(grad_clip_norm).filter(|norm| *norm > 0.0));
        let factor = clip_factor(clip, open.grad_norm);
        self.optimizer.set_adam(AdamW { beta1, beta2, epsilon: eps, weight_decay });
        self.optimizer.step(self.model.trainables_mut(), learning_rate, factor)?;
        memory::check()?;

        self.state.count_step(open.mean_loss(), open.tokens, open.supervised);
        let step_begun = std::mem::replace(&mut self.stepped_at, Instant::now());
        let metrics = StepMetrics {
            step: self.state.step,
            loss: open.mean_loss(),
            grad_norm: open.grad_norm,
            learning_rate,
            supervised_tokens: open.supervised as u64,
            tokens_per_second: self.timing.count_step(open.tokens, step_begun, self.begun),
            epoch: 0.0,
            extra: [("loss_sum".to_owned(), open.loss)].into(),
        };
        self.log.append(&metrics)?;
        observer.event(TrainerEvent::Step(metrics));
        Ok(Reply::Step { step: self.state.step, grad_norm: Some(open.grad_norm) })
    }

    pub(super) fn summary(&self) -> TrainSummary {
        crate::run::summary(self.order, self.setup, &self.model, &self.state, self.timing)
    }

    /// Writes the result so far, the optimizer and the open gradients into a checkpoint.
    pub(super) fn save(&self, folder: &Path) -> Result<()> {
        result::save_in_checkpoint(folder, self.order, self.setup, &self.model, self.state.step)?;
        report::save(folder, &self.summary())?;
        if self.open_step.is_some() {
            gradients::write(&folder.join(gradients_file()), &self.model)?;
        }
        self.optimizer.save(&folder.join(OPTIMIZER))
    }
}

/// Returns the loss of a row, or names the first position with a value that is not finite in f32.
fn row_loss(loss: Loss, row: &Row, logps: &[f64]) -> Result<f64, String> {
    let mut sum = 0.0;
    for (at, logp) in logps.iter().copied().enumerate() {
        if !(logp as f32).is_finite() {
            return Err(format!(
                "the log-probability at position {at} is {logp:e}, so the weights have diverged; \
                 continue from a saved state with a lower learning rate"
            ));
        }
        let (value, _) = token_loss(loss, row, at, logp);
        if !(value as f32).is_finite() {
            return Err(format!(
                "the loss at position {at} is {value:e}, expected a finite f32; check the weight, \
                 advantage and logprob there"
            ));
        }
        sum += value;
    }
    Ok(sum)
}
