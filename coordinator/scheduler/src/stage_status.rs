//! The endings of a pipeline's stages, from those of their jobs and sweeps.

use fleetune_shared::internal::Status;
use fleetune_shared::{PipelineView, StagePhase, StageView};

use crate::state::jobs::ending::HasEnding;
use crate::state::{Job, State, Sweep};
use crate::sweep::control::losses;
use crate::sweep::ending::sweep_ending;

/// Returns the status of each stage of the owner's view of a pipeline.
#[must_use]
pub fn stage_statuses(state: &State, view: &PipelineView) -> Vec<Status> {
    let Some(pipeline) = state.pipeline(&view.name) else { return Vec::new() };
    let stages = pipeline.stages.iter().zip(&view.stages);
    stages
        .map(|(stored, stage)| status(state, view, stage, state.sweep_of_stage(pipeline, stored)))
        .collect()
}

/// A stage ends as the job whose result it passes on, which for a sweep is the best trial. The
/// sweep itself decides if it has no such trial, or has lost others.
fn status(state: &State, view: &PipelineView, stage: &StageView, sweep: Option<&Sweep>) -> Status {
    let job = stage.job.and_then(|id| state.job(id));
    let mut ending = job.and_then(Job::ending);
    if let Some(sweep) = sweep.filter(|sweep| sweep.phase.is_final()) {
        let lost = losses(state, sweep).lost;
        if lost > 0 || stage.phase == StagePhase::Failed {
            ending = sweep_ending(state, sweep, lost);
        }
    }
    Status::of_stage(view.phase, stage.phase, ending, job.is_some_and(Job::is_stopping))
}
