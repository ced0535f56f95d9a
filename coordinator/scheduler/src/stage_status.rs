//! The endings of a pipeline's stages, from those of their jobs and sweeps.

use fleetune_shared::ending::{Ending, Status};
use fleetune_shared::{PipelineView, StagePhase, StageView};

use crate::state::{Job, State, Sweep};
use crate::sweep::control::losses;
use crate::sweep::ending::{ending_of_losses, sweep_ending};

/// Returns the status of each stage of the owner's view of a pipeline.
#[must_use]
pub fn stage_statuses(state: &State, view: &PipelineView) -> Vec<Status> {
    let Some(pipeline) = state.pipeline(&view.name) else { return Vec::new() };
    let shown = state.shown_stages(pipeline).into_iter();
    let mut sweeps = shown.map(|index| state.sweep_of_stage(pipeline, &pipeline.stages[index]));
    view.stages.iter().map(|stage| status(state, view, stage, sweeps.next().flatten())).collect()
}

/// A stage ends as its job or its sweep. The best trial plays no part, since other users may not
/// learn which it is.
fn status(state: &State, view: &PipelineView, stage: &StageView, sweep: Option<&Sweep>) -> Status {
    if let Some(sweep) = sweep {
        // A later pipeline may have continued the sweep that this one found cancelled.
        if stage.phase == StagePhase::Failed
            && state.was_cancelled_before_repair(&sweep.spec.name, &view.name)
        {
            return Status::of_stage(view.phase, stage.phase, Some(Ending::Cancelled), false);
        }
        return Status::of_stage(
            view.phase,
            stage.phase,
            of_sweep(state, view, stage, sweep),
            false,
        );
    }
    let job = stage.job.and_then(|id| state.job(id));
    let is_stopping = job.is_some_and(Job::is_stopping);
    let mut status =
        Status::of_stage(view.phase, stage.phase, job.and_then(Job::ending), is_stopping);
    // Its work is gone. A pipeline that ended before 0.9.0 has no record of whether it had failed.
    let is_removed = job.is_none() && (stage.job.is_some() || stage.sweep.is_some());
    if is_removed && stage.phase == StagePhase::Failed {
        status.word = "removed".into();
    }
    status
}

/// Returns the ending that a sweep gives its stage. The sweep may have run again since that stage
/// ended. A failed stage then keeps its cause, lost trials count until they are complete, and a later
/// cancellation undoes no success.
fn of_sweep(
    state: &State,
    pipeline: &PipelineView,
    stage: &StageView,
    sweep: &Sweep,
) -> Option<Ending> {
    if stage.phase == StagePhase::Running {
        return None;
    }
    let as_found = || ending_of_losses(state, sweep, pipeline.ended_ms.unwrap_or(u64::MAX));
    let has_failed = stage.phase == StagePhase::Failed;
    if has_failed && state.best_before_repair(&sweep.spec.name, &pipeline.name).is_some() {
        return as_found();
    }
    let lost = losses(state, sweep).lost;
    match sweep_ending(state, sweep, lost) {
        None if lost > 0 => as_found(),
        Some(Ending::Cancelled) if !has_failed => None,
        ending => ending,
    }
}
