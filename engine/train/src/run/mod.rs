//! Training loop over optimizer steps.

mod checkpoints;
mod finish;
mod open;
mod progress;
mod step;

use std::time::Instant;

use fleetune_compute::memory::{MemoryLimit, RetainBlocks};
use fleetune_compute::open_backend;
use fleetune_shared::{TrainOrder, TrainSummary};

use crate::checkpoint::State;
use crate::resume::checkpoint_of;
use crate::setup::Setup;
use crate::{EngineError, Observer, Result};

/// Runs a training order, or one of `task: generate`.
///
/// The observer receives all events except [`TrainerEvent::Failed`]. A failed run returns an error
/// and leaves only checkpoints and metrics in the output folder. If a reward fails, the last
/// completed step has a checkpoint.
///
/// A run with `pause_at` ends there with [`TrainerEvent::Paused`], unless that is its last step.
///
/// `resume_from` is a checkpoint, or a folder of which the newest complete checkpoint is used. If
/// it is the output folder and has no checkpoint, a new run starts.
///
/// # Errors
/// Any [`EngineError`]; [`EngineError::Stopped`] after the observer requested a stop.
///
/// [`TrainerEvent::Failed`]: fleetune_shared::TrainerEvent::Failed
/// [`TrainerEvent::Paused`]: fleetune_shared::TrainerEvent::Paused
pub fn train(order: &TrainOrder, observer: &mut dyn Observer) -> Result<TrainSummary> {
    let begun = Instant::now();
    std::fs::create_dir_all(&order.out).map_err(|e| EngineError::io(&order.out, e))?;
    let ops = open_backend(order.device, 0, order.recipe.quantization.activations())?;
    if let Some(limit) = order.memory_bytes_limit {
        ops.reserve(limit.0)?;
    }
    let _bound = MemoryLimit::set(order.memory_bytes_limit, ops.counter());
    let _retain_blocks = RetainBlocks::begin();
    let resume = checkpoint_of(order, observer)?;
    let earlier = resume.as_deref().map(State::read).transpose()?;
    if order.recipe.generates() {
        return crate::generation::generate(order, ops, resume.as_deref().zip(earlier), observer);
    }
    let (setup, model) = Setup::of(order, ops, earlier.as_ref(), observer)?;
    let mut run = open::open(order, &setup, model, resume.as_deref().zip(earlier), observer)?;
    match run.train(begun, observer) {
        Ok(()) => run.finish(observer),
        Err(halt) => Err(run.halt(halt, observer)),
    }
}
