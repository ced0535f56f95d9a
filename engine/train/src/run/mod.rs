//! Training loop over optimizer steps.

mod cached_results;
mod checkpoints;
mod finish;
mod open;
mod progress;
mod start;
mod step;
mod summary;
mod worker;

use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::{TrainOrder, TrainSummary};

pub(crate) use self::checkpoints::OPTIMIZER;
pub(crate) use self::start::Start;
pub(crate) use self::summary::{Timing, summary};
pub use self::worker::work;
use crate::answering::tools::require_toolbox;
use crate::result_cache::KnownHashes;
use crate::setup::Setup;
use crate::{Observer, Result};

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
/// [`EngineError`]: crate::EngineError
/// [`EngineError::Stopped`]: crate::EngineError::Stopped
/// [`TrainerEvent::Failed`]: fleetune_shared::TrainerEvent::Failed
/// [`TrainerEvent::Paused`]: fleetune_shared::TrainerEvent::Paused
pub fn train(order: &TrainOrder, observer: &mut dyn Observer) -> Result<TrainSummary> {
    train_with(order, &KnownHashes::default(), None, observer)
}

/// Runs an order as [`train`] does, and finds cached results by the `known` hashes of the model's
/// files. `tools` are those that the recipe names.
///
/// # Errors
/// As [`train`].
pub fn train_with(
    order: &TrainOrder,
    known: &KnownHashes,
    tools: Option<&Toolbox>,
    observer: &mut dyn Observer,
) -> Result<TrainSummary> {
    require_toolbox(&order.recipe, tools)?;
    let start = Start::of(order, observer)?;
    if order.recipe.kind().makes_rows() {
        let resume = start.checkpoint().zip(start.earlier().cloned());
        return crate::generation::generate(order, start.ops.clone(), resume, tools, observer);
    }
    let earlier = (start.earlier(), start.earlier_inputs());
    let (setup, model) = Setup::of(order, start.ops.clone(), earlier, tools, observer)?;
    let mut run = open::open(order, &setup, model, &start, known, observer)?;
    let trained = run.train(start.begun, observer);
    run.source.log_end(run.state.step, observer);
    match trained {
        Ok(()) => run.finish(observer),
        Err(halt) => Err(run.halt(halt, observer)),
    }
}
