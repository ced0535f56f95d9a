//! Objective of a run, evaluated on one micro-batch at a time.
//!
//! ```text
//!   micro-batch ─▶ objective ─▶ loss summed over units, gradients multiplied by `scale`, metrics
//!                    │ a unit is a labelled token of plain text, or a sequence with completions
//!                    └─▶ objective (pure), model (log-probabilities, backward pass), reference
//! ```

mod completions;
mod reference;
mod reward;

use std::path::Path;
use std::rc::Rc;

use fleetune_data::Dataset;
use fleetune_data::batch::TokenBatch;
use fleetune_model::{Model, Trainable};
use fleetune_shared::recipe::Objective;
use serde::{Deserialize, Serialize};

use self::completions::{CompletionObjective, CompletionScoring};
pub(crate) use self::reference::{Logps, Reference};
use self::reward::RewardObjective;
use crate::objective::MetricAccumulator;
use crate::result_cache::ResultCache;
use crate::{EngineError, Result};

/// Objective of a run on one data set, with its reference model if it needs one.
pub(super) enum ObjectiveRunner<'a> {
    /// Cross-entropy of labelled tokens, with label smoothing.
    Text { smoothing: f64 },
    /// Preference loss of completions.
    Completions(CompletionObjective<'a>),
    /// Reward modelling: scores of completions.
    Reward(RewardObjective),
}

/// State of the model that computes a micro-batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Weights {
    /// As before the first step, so the model is its own reference.
    Initial,
    /// Possibly changed by steps.
    Trained,
}

/// Loss and metrics of one micro-batch, or the sums of several.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MicroBatchResult {
    /// Unscaled sum over the units, in nats.
    pub(super) loss: f64,
    /// Metrics other than the loss.
    pub(super) metrics: MetricAccumulator,
}

impl MicroBatchResult {
    pub(super) fn merge(&mut self, other: Self) {
        self.loss += other.loss;
        self.metrics.merge(other.metrics);
    }
}

impl<'a> ObjectiveRunner<'a> {
    pub(super) fn new(objective: &Objective, data: &'a Dataset) -> Result<Self> {
        let grading = match objective {
            Objective::Sft(sft) => return Ok(Self::Text { smoothing: sft.label_smoothing }),
            Objective::Reward(settings) => {
                return Ok(Self::Reward(RewardObjective::new(*settings)));
            }
            Objective::Online(_) => {
                return Err(EngineError::internal("rows for a task with rewards"));
            }
            Objective::Dpo(dpo) => CompletionScoring::Dpo(dpo.clone()),
            Objective::Kto(kto) => CompletionScoring::Kto(*kto),
            Objective::Orpo { beta, .. } => CompletionScoring::Orpo { beta: *beta },
            Objective::Cpo(cpo) => CompletionScoring::Cpo(*cpo),
        };
        Ok(Self::Completions(CompletionObjective::new(grading, data)))
    }

    /// Returns the number of units that the loss of `batch` is a sum over. A step divides once by
    /// the units of all its micro-batches.
    pub(super) fn units(&self, batch: &TokenBatch) -> usize {
        match self {
            Self::Text { .. } => batch.supervised(),
            Self::Completions(_) | Self::Reward(_) => batch.sequences.len(),
        }
    }

    /// Adds `scale` times the gradient of the loss of `batch` to all trainable parameters.
    ///
    /// Calls `each` with every parameter as soon as its gradient is complete; see
    /// [`Model::forward_backward_losses`].
    pub(super) fn forward_backward(
        &self,
        model: &mut Model,
        batch: &TokenBatch,
        scale: f64,
        each: &mut dyn FnMut(&mut Trainable) -> Result<()>,
    ) -> Result<MicroBatchResult> {
        match self {
            Self::Text { smoothing } => {
                let (loss, aux) = model.forward_backward_losses(batch, scale, *smoothing, each)?;
                let mut metrics = MetricAccumulator::default();
                // It counts once for each labelled token, as in the loss.
                metrics.add("aux_loss", std::iter::repeat_n(aux, batch.supervised()).flatten());
                Ok(MicroBatchResult { loss, metrics })
            }
            Self::Completions(answers) => {
                let learned = answers.forward_backward(model, batch, scale)?;
                model.trainables_mut().try_for_each(each)?;
                Ok(learned)
            }
            Self::Reward(scores) => {
                let learned = scores.forward_backward(model, batch, scale)?;
                model.trainables_mut().try_for_each(each)?;
                Ok(learned)
            }
        }
    }

    /// Computes the loss of `batch` like [`Self::forward_backward`], without gradients.
    pub(super) fn evaluate(
        &self,
        model: &mut Model,
        batch: &TokenBatch,
    ) -> Result<MicroBatchResult> {
        match self {
            Self::Text { smoothing } => {
                let loss = model.smoothed_loss(batch, *smoothing)?;
                Ok(MicroBatchResult { loss, metrics: MetricAccumulator::default() })
            }
            Self::Completions(answers) => answers.evaluate(model, batch),
            Self::Reward(scores) => scores.evaluate(model, batch),
        }
    }

    /// Returns the names of all metrics other than the loss that can select the best model.
    pub(super) fn metrics(&self) -> &'static [&'static str] {
        match self {
            Self::Text { .. } => &[],
            Self::Completions(_) => {
                &["rewards/accuracies", "rewards/margins", "rewards/chosen", "rewards/rejected"]
            }
            Self::Reward(_) => &["accuracy", "margin"],
        }
    }

    /// Keeps reference log-probabilities in `reference` and `cache` from now on, if the objective has any.
    pub(super) fn set_reference(&mut self, reference: Reference, cache: Option<Rc<ResultCache>>) {
        if let Self::Completions(answers) = self {
            answers.reference = reference;
            answers.cache = cache;
        }
    }

    /// Returns the number of rows whose reference is unknown and needs [`Weights::Initial`].
    pub(super) fn pending_references(&self) -> usize {
        match self {
            Self::Text { .. } | Self::Reward(_) => 0,
            Self::Completions(answers) => answers.reference.pending(),
        }
    }

    /// Keeps the reference log-probabilities of `batch`. Computes them unless they are known or cached.
    ///
    /// # Errors
    /// [`EngineError::internal`] if these `weights` cannot give them.
    pub(super) fn keep_reference(
        &mut self,
        model: &Model,
        batch: &TokenBatch,
        weights: Weights,
    ) -> Result<()> {
        match self {
            Self::Text { .. } | Self::Reward(_) => Ok(()),
            Self::Completions(answers) => answers.keep_reference(model, batch, weights),
        }
    }

    /// Returns the kept reference log-probabilities of a sequence.
    pub(super) fn reference_of(&self, sequence: usize) -> Option<Logps> {
        let Self::Completions(answers) = self else { return None };
        answers.reference.get(&[sequence])?.pop()
    }

    /// Keeps `logps` as the reference of a sequence, unless it has one.
    pub(super) fn keep_reference_of(&mut self, sequence: usize, logps: Logps) {
        if let Self::Completions(answers) = self {
            answers.reference.keep(&[sequence], &[logps]);
        }
    }

    /// Does [`Self::keep_reference`] and [`Self::evaluate`]. With initial weights, one pass serves both.
    pub(super) fn measure(
        &mut self,
        model: &mut Model,
        batch: &TokenBatch,
        weights: Weights,
    ) -> Result<MicroBatchResult> {
        match self {
            Self::Text { .. } | Self::Reward(_) => self.evaluate(model, batch),
            Self::Completions(answers) => answers.measure(model, batch, weights),
        }
    }

    /// Loads the reference log-probabilities written by [`Self::save_reference`].
    pub(super) fn load_reference(&mut self, path: &Path) -> Result<()> {
        match self {
            Self::Text { .. } | Self::Reward(_) => Ok(()),
            Self::Completions(answers) => answers.reference.load(path),
        }
    }

    /// Writes the stored reference log-probabilities, if there are any.
    pub(super) fn save_reference(&self, path: &Path) -> Result<()> {
        match self {
            Self::Text { .. } | Self::Reward(_) => Ok(()),
            Self::Completions(answers) => answers.reference.save(path),
        }
    }
}
