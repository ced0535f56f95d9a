//! Requests about pipelines.

use std::sync::Arc;

use fleetune_proto::v1;
use fleetune_scheduler::state::{Command, Reply};
use fleetune_shared::{
    InputRole, PipelinePhase, PipelineSpec, RewardModelName, StageSpec, StageWork,
};
use tokio::task::spawn_blocking;

use super::caller::Caller;
use super::submission::{check, owner_of, request_id_of, require_named, require_reward_models};
use super::{once, sweeps, views};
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
    let v1::StartPipelineRequest { request_id, spec } = request;
    let request = request_id_of(request_id)?;
    let spec = spec.ok_or_else(|| Error::Invalid("a pipeline without a specification".into()))?;
    let PipelineSpec { name, user, stages } = spec.try_into()?;
    caller.set_subject(&name);
    if stages.is_empty() || stages.len() > STAGES_MAX {
        let found = stages.len();
        return Err(Error::LimitExceeded(format!("{found} stages, expected 1 to {STAGES_MAX}")));
    }
    let user = owner_of(caller, user)?;
    for stage in &stages {
        if let StageWork::Job { spec } = &stage.work {
            coordinator.state(|state| require_named(state, caller, spec))?;
        }
    }
    let fleet = Arc::clone(coordinator);
    let checked = move |stage: StageSpec| {
        let work = match stage.work {
            StageWork::Job { spec } => StageWork::Job { spec: Box::new(check(&fleet, *spec)?) },
            StageWork::Sweep { spec } => {
                StageWork::Sweep { spec: Box::new(sweeps::check(&fleet, *spec)?) }
            }
        };
        Ok(StageSpec { work, ..stage })
    };
    let stages = stages.into_iter().map(checked);
    let stages = spawn_blocking(|| stages.collect::<Result<Vec<_>, Error>>()).await??;
    stages.iter().try_for_each(|stage| require_uploaded_reward_models(&stages, stage))?;
    let spec = PipelineSpec { name, user, stages };
    coordinator.state(|state| state.require_pipeline_priority(&spec))?;
    let files = spec.stages.iter().flat_map(StageSpec::files).cloned().collect();
    let now_ms = coordinator.clock.now_ms();
    let command = Command::StartPipeline { request, spec: Box::new(spec), now_ms };
    let Reply::Pipeline(pipeline) = once::submit(coordinator, files, command).await? else {
        return Err(Error::Internal("a pipeline got an unexpected reply".into()));
    };
    Ok(v1::PipelineRequest { pipeline })
}

/// Returns an error if a reward model of a stage is neither uploaded nor the result of a stage.
fn require_uploaded_reward_models(stages: &[StageSpec], stage: &StageSpec) -> Result<(), Error> {
    let needs = stage.needs.iter().filter(|need| need.role == Some(InputRole::Reward));
    let provided = needs.filter_map(|need| stages.get(need.stage as usize));
    let provided: Vec<String> = provided.map(StageSpec::result_name).collect();
    let is_uploaded = |model: &RewardModelName| provided.iter().all(|name| name != model.0);
    let work = format!("stage `{}`", stage.name);
    match &stage.work {
        StageWork::Job { spec } => {
            require_reward_models(&work, spec.reward_models().filter(is_uploaded), &spec.inputs)
        }
        StageWork::Sweep { spec } => spec.inputs.iter().try_for_each(|it| {
            require_reward_models(&work, spec.reward_models(it).filter(is_uploaded), &it.files)
        }),
    }
}

/// Cancels a pipeline and returns its new view.
pub(crate) async fn cancel(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: String,
) -> Result<v1::Pipeline, Error> {
    caller.set_subject(&name);
    let view = || {
        let name = name.clone();
        views::read(coordinator, caller, move |views| views.pipeline(&name))
    };
    let user = view().await??.user;
    caller.require_own(&user, &format!("pipeline `{name}`"), "cancel it")?;
    let (phase, now_ms) = (PipelinePhase::Cancelled, coordinator.clock.now_ms());
    let command = Command::EndPipeline { pipeline: name.clone(), phase, now_ms };
    once::propose(coordinator, caller, command).await?;
    Ok(view().await??.into())
}
