//! Requests about pipelines.

use std::sync::Arc;

use fleetune_proto::v1;
use fleetune_scheduler::pipeline::view;
use fleetune_scheduler::state::{Command, Refusal, Reply};
use fleetune_shared::{PipelinePhase, PipelineSpec, PipelineView, Role, StageSpec, StageWork};
use tokio::task::spawn_blocking;

use super::caller::Caller;
use super::submission::{check, owner_of, request_id_of};
use super::sweeps;
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Maximum number of stages.
const STAGES_MAX: usize = 100;

/// Submits a pipeline and returns its name.
pub(crate) async fn start(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: v1::StartPipelineRequest,
) -> Result<v1::PipelineRequest, Error> {
    caller.require(Role::Submitter, "submit jobs")?;
    let v1::StartPipelineRequest { request_id, spec } = request;
    let request = request_id_of(request_id)?;
    let spec = spec.ok_or_else(|| Error::Invalid("a pipeline without a specification".into()))?;
    let PipelineSpec { name, user, stages } = spec.try_into()?;
    if stages.is_empty() || stages.len() > STAGES_MAX {
        let found = stages.len();
        return Err(Error::LimitExceeded(format!("{found} stages, expected 1 to {STAGES_MAX}")));
    }
    let user = owner_of(caller, user)?;
    let checked = |stage: StageSpec| {
        let work = match stage.work {
            StageWork::Job { spec } => StageWork::Job { spec: Box::new(check(*spec)?) },
            StageWork::Sweep { spec } => StageWork::Sweep { spec: Box::new(sweeps::check(*spec)?) },
        };
        Ok(StageSpec { work, ..stage })
    };
    let stages = stages.into_iter().map(checked);
    let stages = spawn_blocking(|| stages.collect::<Result<Vec<_>, Error>>()).await??;
    let spec = PipelineSpec { name, user, stages };
    let files = spec.stages.iter().flat_map(StageSpec::files).cloned().collect();
    let now_ms = coordinator.clock.now_ms();
    let command = Command::StartPipeline { request, spec: Box::new(spec), now_ms };
    let Reply::Pipeline(pipeline) = coordinator.submit(files, &command).await? else {
        return Err(Error::Internal("a pipeline got an unexpected reply".into()));
    };
    Ok(v1::PipelineRequest { pipeline })
}

/// Returns the views of all pipelines, newest first.
pub(crate) fn list(coordinator: &Coordinator) -> Vec<PipelineView> {
    let now_ms = coordinator.clock.now_ms();
    let mut pipelines: Vec<PipelineView> =
        coordinator.state(|state| state.pipelines().map(|it| view(state, it, now_ms)).collect());
    pipelines.sort_by(|a, b| b.submitted_ms.cmp(&a.submitted_ms).then(b.name.cmp(&a.name)));
    pipelines
}

/// Returns the view of a pipeline.
pub(crate) fn get(coordinator: &Coordinator, name: &str) -> Result<PipelineView, Error> {
    let now_ms = coordinator.clock.now_ms();
    let view = coordinator.state(|state| Some(view(state, state.pipeline(name)?, now_ms)));
    view.ok_or_else(|| Error::Refused(Refusal::UnknownPipeline(name.to_owned())))
}

/// Cancels a pipeline and returns its new view.
pub(crate) async fn cancel(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: String,
) -> Result<v1::Pipeline, Error> {
    caller.require(Role::Submitter, "cancel pipelines")?;
    coordinator.node.read_barrier().await?;
    let user = get(coordinator, &name)?.user;
    caller.require_own(&user, &format!("pipeline `{name}`"), "cancel it")?;
    let (phase, now_ms) = (PipelinePhase::Cancelled, coordinator.clock.now_ms());
    let command = Command::EndPipeline { pipeline: name.clone(), phase, now_ms };
    coordinator.propose(&command).await?;
    Ok(get(coordinator, &name)?.into())
}
