//! Requests about jobs of `task: loop` and their named checkpoints.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::{
    ExpireCheckpointRequest, FinishLoopRequest, NameCheckpointRequest,
};
use fleetune_scheduler::state::{Command, Job, LoopChange, Refusal, State};
use fleetune_shared::recipe::Method;
use fleetune_shared::{JobId, LoopView, SavedPath};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::control::unless_ended;
use crate::requests::{Caller, once};

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::GET_LOOP, get)
        .unary(routes::FINISH_LOOP, finish)
        .unary(routes::NAME_CHECKPOINT, name_checkpoint)
        .unary(routes::EXPIRE_CHECKPOINT, expire_checkpoint)
        .unary(routes::DELETE_CHECKPOINT, delete_checkpoint)
}

async fn get(coordinator: Arc<Coordinator>, call: Call<JobId>) -> Reply<LoopView> {
    coordinator.node.read_barrier().await?;
    coordinator.state(|state| {
        call.caller.require_read(state, call.request, "read it")?;
        let (job, view) = find(state, call.request)?;
        Ok::<_, Error>(LoopView { saves: job.saves.clone(), ..view })
    })
}

async fn finish(coordinator: Arc<Coordinator>, call: Call<FinishLoopRequest>) -> Reply<LoopView> {
    let FinishLoopRequest { job, end } = call.request;
    let command = Command::finish_loop(job, end, coordinator.clock.now_ms());
    propose(&coordinator, &call.caller, job, command).await
}

async fn name_checkpoint(
    coordinator: Arc<Coordinator>,
    call: Call<NameCheckpointRequest>,
) -> Reply<LoopView> {
    let NameCheckpointRequest { path, sequence, ttl_seconds, overwrite } = call.request;
    let (job, ttl_ms) = (path.job, to_ms(ttl_seconds));
    change(&coordinator, &call.caller, job, LoopChange::Save { path, sequence, ttl_ms, overwrite })
        .await
}

async fn expire_checkpoint(
    coordinator: Arc<Coordinator>,
    call: Call<ExpireCheckpointRequest>,
) -> Reply<LoopView> {
    let ExpireCheckpointRequest { path, ttl_seconds } = call.request;
    let (job, ttl_ms) = (path.job, to_ms(ttl_seconds));
    change(&coordinator, &call.caller, job, LoopChange::SetExpiry { path, ttl_ms }).await
}

async fn delete_checkpoint(
    coordinator: Arc<Coordinator>,
    call: Call<SavedPath>,
) -> Reply<LoopView> {
    let path = call.request;
    change(&coordinator, &call.caller, path.job, LoopChange::Delete { path }).await
}

/// Changes a named checkpoint of a loop.
async fn change(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    job: JobId,
    change: LoopChange,
) -> Reply<LoopView> {
    let now_ms = coordinator.clock.now_ms();
    propose(coordinator, caller, job, Command::Loop { job, change, now_ms }).await
}

/// Applies a command to a loop of the caller, and returns the loop.
async fn propose(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    id: JobId,
    command: Command,
) -> Reply<LoopView> {
    let own_loop = |state: &State| {
        caller.require_job(state, id, "change it")?;
        find(state, id).map(|(_, view)| view)
    };
    coordinator.node.read_barrier().await?;
    coordinator.state(own_loop)?;
    unless_ended(once::propose(coordinator, caller, command).await)?;
    coordinator.state(own_loop)
}

fn to_ms(seconds: Option<u64>) -> Option<u64> {
    seconds.map(|seconds| seconds.saturating_mul(1000))
}

/// Returns a loop, and its view without the named checkpoints.
fn find(state: &State, id: JobId) -> Result<(&Job, LoopView), Error> {
    let job = state.job(id).ok_or(Refusal::UnknownJob(id))?;
    let no_loop = || Error::Invalid(format!("job {id} is no loop, and has no named checkpoints"));
    let recipe = job.spec.to_recipe().filter(|it| it.kind().is_scripted()).ok_or_else(no_loop)?;
    let recipe = recipe.as_run_on(&job.spec.common().model);
    let Method::Lora(lora) = &recipe.method else { return Err(no_loop()) };
    let view = LoopView {
        phase: job.phase.kind(),
        attempt: job.attempt,
        sequence: job.stored_sequence(),
        ending: job.loop_ending(),
        base_model: recipe.model.clone(),
        user: job.spec.user.clone(),
        rank: lora.r as u64,
        max_length: recipe.data.max_length as u64,
        user_metadata: recipe.keys().user_metadata.clone().into_iter().flatten().collect(),
        saves: Vec::new(),
    };
    Ok((job, view))
}
