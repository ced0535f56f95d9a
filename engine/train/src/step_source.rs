//! Source of the steps of a training loop: a data set, or the model's own answers.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use fleetune_data::{BasicError, Cursor};
use fleetune_model::{Model, Trainable};

use crate::checkpoint::state::State;
use crate::largest_batch::LargestBatch;
use crate::{EngineError, Observer, Result};

/// Reason why work ended early.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The observer requested a stop.
    Stop,
    /// A reward failed. The model is that of the last completed step, so it can be saved.
    Reward(EngineError),
    /// Any other error.
    Error(EngineError),
}

impl From<EngineError> for Halt {
    fn from(error: EngineError) -> Self {
        Self::Error(error)
    }
}

impl From<BasicError> for Halt {
    fn from(error: BasicError) -> Self {
        Self::Error(error.into())
    }
}

impl Halt {
    /// Returns [`Self::Stop`] if `observer` requests it.
    pub(crate) fn if_requested(observer: &dyn Observer) -> Result<(), Self> {
        if observer.stop_requested() { Err(Self::Stop) } else { Ok(()) }
    }

    /// Returns the error of a run that has completed `step` steps.
    pub(crate) fn into_error(self, step: u64) -> EngineError {
        match self {
            Self::Stop => EngineError::Stopped { step },
            Self::Reward(error) | Self::Error(error) => error,
        }
    }
}

/// Values by their names in transformers and TRL.
pub(crate) type Metrics = BTreeMap<String, f64>;

/// Receiver of a parameter whose gradient is complete for a micro-batch.
pub(crate) type GradientHook<'a> = &'a mut dyn FnMut(&mut Trainable) -> Result<()>;

/// An optimizer step whose gradients are computed.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) loss: f64,
    /// Processed tokens.
    pub(crate) tokens: usize,
    /// Tokens that the loss counts.
    pub(crate) supervised: usize,
    pub(crate) metrics: Metrics,
    /// Position in the data after this step.
    pub(crate) cursor: Cursor,
    /// Completed epochs after this step, with a fraction.
    pub(crate) epochs_done: f64,
}

/// Computes the gradients of steps and the metrics of evaluations. The loop owns the optimizer.
pub(crate) trait StepSource {
    /// Prepares the first step of a new run, which may include [`Self::try_passes`].
    fn begin(&mut self, model: &mut Model, observer: &mut dyn Observer) -> Result<(), Halt>;

    /// Tries its largest passes, so that a run that does not fit into memory, or whose GPU is wrong at
    /// its sizes, fails at its start.
    fn try_passes(&mut self, model: &mut Model, observer: &mut dyn Observer) -> Result<()>;

    /// Reads what [`Self::save`] wrote, instead of [`Self::begin`].
    fn restore(&mut self, folder: &Path) -> Result<()>;

    /// Computes all that the next `steps` steps and their evaluations need of `model`, which has the
    /// weights that the run began with. Called once, after [`Self::begin`] or [`Self::restore`].
    fn use_initial_weights(
        &mut self,
        _model: &mut Model,
        _steps: u64,
        _observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        Ok(())
    }

    /// Adds its files to the checkpoint of the last completed step.
    fn save(&mut self, folder: &Path) -> Result<()>;

    /// Adds the gradients of the step after `state` to all trainable parameters. Unless it succeeds,
    /// the source stays at the last completed step.
    fn next(
        &mut self,
        model: &mut Model,
        state: &State,
        each: GradientHook<'_>,
        observer: &mut dyn Observer,
    ) -> Result<Step, Halt>;

    /// Logs its warnings when a run ends, pauses or stops after `step`.
    fn log_end(&self, _step: u64, _observer: &mut dyn Observer) {}

    /// Returns the parameters that it trains besides the model's.
    fn trainables(&mut self) -> Vec<&mut Trainable> {
        Vec::new()
    }

    /// Takes note of the model after the optimizer's update of `step`.
    fn updated(&mut self, _model: &Model, _step: u64) -> Result<()> {
        Ok(())
    }

    /// Returns whether the last step of `state` completed an epoch.
    fn ends_epoch(&self, state: &State) -> bool;

    /// Returns the metrics of the model on held-out data, or `None` if there is none.
    fn evaluate(
        &mut self,
        model: &mut Model,
        state: &State,
        observer: &mut dyn Observer,
    ) -> Result<Option<Metrics>, Halt>;

    /// Returns the time for which steps waited for their data.
    fn waited(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the largest micro-batch of this process, if that determines the peak memory.
    fn largest_batch(&self) -> Option<LargestBatch> {
        None
    }
}
