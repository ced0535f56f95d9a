//! Decisions about the stage that registers the result of a pipeline, and its view.
//!
//! It runs after all other stages, since an alias that it moves may be in use at once. The
//! coordinator makes the version, and `crate::state::register_stage` stores it.

use fleetune_shared::pipeline::{GateStages, RegisterSpec};
use fleetune_shared::registry::{Alias, GateJobs, Promotion, VersionId};
use fleetune_shared::{JobId, PipelinePhase, StagePhase};

use super::outcome::outcome;
use crate::state::{Pipeline, RegisterEnd, Stage, State};
use crate::sweep::control::lost_in_pipeline;

/// Reason why a stage in another place cannot register.
pub(crate) const REGISTER_LAST: &str = "only the last stage can register a result";

/// Result that the leader is to register now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueRegistration {
    /// Name of the pipeline.
    pub pipeline: String,
    /// Its user; empty if unknown.
    pub user: String,
    /// Work of its last stage.
    pub stage: RegisterSpec,
    /// Job with the result.
    pub job: JobId,
    /// Evaluations that its gate names.
    pub tests: Vec<GateJobs>,
}

/// Returns the results of the pipelines that only wait for their registration.
#[must_use]
pub fn due_registrations(state: &State) -> Vec<DueRegistration> {
    state.running_pipelines().filter_map(|pipeline| due(state, pipeline)).collect()
}

fn due(state: &State, pipeline: &Pipeline) -> Option<DueRegistration> {
    let (last, stage) = pipeline.spec.register_stage()?;
    let has_succeeded = |index: usize| {
        let (phase, ..) = outcome(state, &pipeline.stages[index]);
        matches!(phase, StagePhase::Succeeded | StagePhase::Reused)
    };
    let is_due = state.shown_working_stages(pipeline).into_iter().all(has_succeeded)
        && end_after_success(state, pipeline).is_none();
    let job_of = |index: u32| outcome(state, pipeline.stages.get(index as usize)?).1;
    let job = job_of(last.needs.first()?.stage).filter(|_| is_due)?;
    let jobs_of = |test: &GateStages| {
        let (candidate, incumbent) = (job_of(test.candidate)?, job_of(test.incumbent)?);
        Some(GateJobs { demand: test.demand, candidate, incumbent, goal: stage.goal.clone() })
    };
    let tests = stage.gate.iter().flat_map(|it| &it.tests).map(jobs_of).collect::<Option<_>>()?;
    let (pipeline, user) = (pipeline.spec.name.clone(), pipeline.spec.user.clone());
    Some(DueRegistration { pipeline, user, stage: stage.clone(), job, tests })
}

/// Returns how a pipeline ends whose jobs and sweeps have all succeeded; `None` while it has a result
/// to register.
pub(super) fn end_after_success(state: &State, pipeline: &Pipeline) -> Option<PipelinePhase> {
    if pipeline.spec.register_stage().is_none() {
        return Some(PipelinePhase::Succeeded);
    }
    match pipeline.register_end() {
        _ if !pipeline.promotions().iter().all(Promotion::has_alias) => Some(PipelinePhase::Failed),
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
pub fn registered_version(pipeline: &Pipeline) -> Option<VersionId> {
    let (_, spec) = pipeline.spec.register_stage()?;
    let (RegisterEnd::Added(number) | RegisterEnd::Equal(number)) = pipeline.register_end()? else {
        return None;
    };
    Some(VersionId { name: spec.model.clone(), number: *number })
}

/// Returns the [`outcome`] of the stage with the names of its version, or with the reason why it never ran.
pub(super) fn shown_outcome(
    state: &State,
    pipeline: &Pipeline,
    RegisterSpec { model, aliases, .. }: &RegisterSpec,
    stage: &Stage,
) -> (StagePhase, Option<JobId>, Option<String>) {
    let (phase, job, why) = outcome(state, stage);
    if phase == StagePhase::Waiting && pipeline.phase == PipelinePhase::Failed {
        let why = "it needs all other stages to succeed, and their sweeps to lose no trial";
        return (StagePhase::Skipped, job, Some(why.into()));
    }
    let Some(VersionId { number, .. }) = registered_version(pipeline) else {
        return (phase, job, why);
    };
    let is_equal = matches!(pipeline.register_end(), Some(RegisterEnd::Equal(_)));
    let verb = if is_equal { "equal to" } else { "registered as" };
    let withheld = Vec::from_iter(pipeline.promotions().iter().filter(|it| !it.has_alias()));
    let is_given = |alias: &&Alias| withheld.iter().all(|it| it.alias != **alias);
    let given = aliases.iter().filter(is_given).map(|it| format!(", model:{model}@{it}"));
    let reasons = withheld.iter().map(|it| format!("; {}", it.summary()));
    let rest = String::from_iter(given.chain(reasons));
    (phase, job, Some(format!("{verb} model:{model}@{number}{rest}")))
}
