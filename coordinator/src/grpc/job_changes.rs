//! Requests that change a job. Each reply is its new view.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::{
    AnnotateRequest, PriorityRequest, ShareRequest, StopRequest,
};
use fleetune_shared::JobId;
use fleetune_shared::view::JobView;

use super::jobs::current_view;
use super::json_routes::JsonRoutes;
use super::service::{Call, Reply, undoable};
use crate::coordinator::Coordinator;
use crate::requests::control::{self, unless_ended};
use crate::requests::shares;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::CANCEL_JOB, cancel)
        .unary(routes::STOP_JOB, stop)
        .unary(routes::SET_PRIORITY, set_priority)
        .unary(routes::SHARE_JOB, share)
        .unary(routes::ANNOTATE_JOB, annotate)
}

async fn cancel(coordinator: Arc<Coordinator>, call: Call<JobId>) -> Reply<JobView> {
    let job = call.request;
    unless_ended(control::cancel(&coordinator, &call.caller, job).await)?;
    current_view(&coordinator, &call.caller, job).await
}

async fn stop(coordinator: Arc<Coordinator>, call: Call<StopRequest>) -> Reply<JobView> {
    let StopRequest { job, keep } = call.request;
    unless_ended(control::stop(&coordinator, &call.caller, job, keep).await)?;
    current_view(&coordinator, &call.caller, job).await
}

async fn set_priority(
    coordinator: Arc<Coordinator>,
    call: Call<PriorityRequest>,
) -> Reply<JobView> {
    let PriorityRequest { job, priority } = call.request;
    unless_ended(control::set_priority(&coordinator, &call.caller, job, priority).await)?;
    current_view(&coordinator, &call.caller, job).await
}

async fn share(coordinator: Arc<Coordinator>, call: Call<ShareRequest>) -> Reply<JobView> {
    let ShareRequest { job, user, undo } = call.request;
    call.caller.set_subject(undoable(&format!("{job} with {user}"), undo));
    coordinator.node.read_barrier().await?;
    coordinator.state(|state| call.caller.require_job(state, job, "share it"))?;
    shares::share(&coordinator, &call.caller, job, user, !undo).await?;
    current_view(&coordinator, &call.caller, job).await
}

async fn annotate(coordinator: Arc<Coordinator>, call: Call<AnnotateRequest>) -> Reply<JobView> {
    let AnnotateRequest { job, change } = call.request;
    control::annotate(&coordinator, &call.caller, job, change).await?;
    current_view(&coordinator, &call.caller, job).await
}
