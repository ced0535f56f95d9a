//! Decisions about the stage that registers the result of a pipeline, and its view.
//!
//! It runs after all other stages, since an alias that it moves may be in use at once. The
//! coordinator makes the version, and `crate::state::register_stage` stores it.

use fleetune_shared::registry::{RegisterStage, VersionId};
use fleetune_shared::{JobId, PipelinePhase, StagePhase, StageView};

use super::outcome::outcome;
use crate::state::register_stage::RegisterEnd;
use crate::state::{Pipeline, State};
use crate::sweep::control::lost_in_pipeline;

/// Result that the leader is to register now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueRegistration {
    /// Name of the pipeline.
    pub pipeline: String,
    /// Its user; empty if unknown.
    pub user: String,
    /// Its last stage.
    pub stage: RegisterStage,
    /// Job with the result.
    pub job: JobId,
}

/// Returns the results of the pipelines that only wait for their registration.
#[must_use]
pub fn due_registrations(state: &State) -> Vec<DueRegistration> {
    state.running_pipelines().filter_map(|pipeline| due(state, pipeline)).collect()
}

fn due(state: &State, pipeline: &Pipeline) -> Option<DueRegistration> {
    let stage = &state.register_stage(pipeline)?.spec;
    let has_succeeded = |index: usize| {
        let (phase, ..) = outcome(state, &pipeline.stages[index]);
        matches!(phase, StagePhase::Succeeded | StagePhase::Reused)
    };
    let is_due = state.shown_stages(pipeline).into_iter().all(has_succeeded)
        && end_after_success(state, pipeline).is_none();
    let (_, job, _) = outcome(state, &pipeline.stages[stage.of as usize]);
    let job = job.filter(|_| is_due)?;
    let (pipeline, user) = (pipeline.spec.name.clone(), pipeline.spec.user.clone());
    Some(DueRegistration { pipeline, user, stage: stage.clone(), job })
}

/// Returns how a pipeline ends whose jobs and sweeps have all succeeded; `None` while it has a result
/// to register.
pub(super) fn end_after_success(state: &State, pipeline: &Pipeline) -> Option<PipelinePhase> {
    let Some(stage) = state.register_stage(pipeline) else { return Some(PipelinePhase::Succeeded) };
    match stage.end {
        Some(RegisterEnd::Added(_) | RegisterEnd::Equal(_)) => Some(PipelinePhase::Succeeded),
        Some(RegisterEnd::Refused(_)) => Some(PipelinePhase::Failed),
        None if state.is_stopping_pipeline(&pipeline.spec.name) => Some(PipelinePhase::Cancelled),
        // A lost trial may have been the best.
        None if lost_in_pipeline(state, pipeline) > 0 => Some(PipelinePhase::Failed),
        None => None,
    }
}

/// Returns the version that a pipeline has registered, or the equal one that it has found.
#[must_use]
pub fn registered_version(state: &State, pipeline: &Pipeline) -> Option<VersionId> {
    let stage = state.register_stage(pipeline)?;
    let Some(RegisterEnd::Added(number) | RegisterEnd::Equal(number)) = stage.end else {
        return None;
    };
    Some(VersionId { name: stage.spec.model.clone(), number })
}

/// Returns the view of the stage, if the pipeline has one.
pub(super) fn stage_view(state: &State, pipeline: &Pipeline) -> Option<StageView> {
    let stored = state.register_stage(pipeline)?;
    let RegisterStage { name, of, model, aliases, .. } = &stored.spec;
    let aliases = String::from_iter(aliases.iter().map(|it| format!(", model:{model}@{it}")));
    let (phase, message) = match &stored.end {
        Some(RegisterEnd::Added(number)) => {
            (StagePhase::Succeeded, Some(format!("registered as model:{model}@{number}{aliases}")))
        }
        Some(RegisterEnd::Equal(number)) => {
            (StagePhase::Reused, Some(format!("equal to model:{model}@{number}{aliases}")))
        }
        Some(RegisterEnd::Refused(why)) => (StagePhase::Failed, Some(why.clone())),
        None if pipeline.phase == PipelinePhase::Failed => {
            let why = "it needs all other stages to succeed, and their sweeps to lose no trial";
            (StagePhase::Skipped, Some(why.into()))
        }
        None => (StagePhase::Waiting, None),
    };
    let needs = vec![pipeline.spec.stages[*of as usize].name.clone()];
    Some(StageView { name: name.clone(), needs, phase, job: None, sweep: None, message })
}
