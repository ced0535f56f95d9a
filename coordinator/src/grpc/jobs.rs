//! Requests that read jobs.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::{
    JobBatch, JobEvent, JobsChanged, LogLine, LogsRequest, WatchRequest,
};
use fleetune_scheduler::state::Refusal;
use fleetune_shared::view::{Explanation, JobFilter, JobPage, JobSummary, JobView};
use fleetune_shared::view_query::LastQuery;
use fleetune_shared::{JobId, JobSpec, Samples};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use super::streams::Streams;
use super::{Stream, watch};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, Views, views};

const JOBS_PER_WATCH_MAX: usize = 10_000;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::LIST_JOBS, list)
        .unary(routes::LIST_QUEUE, queue)
        .unary(routes::GET_JOB, get)
        .unary(routes::GET_JOBS, get_many)
        .unary(routes::GET_LAST_JOB, last)
        .unary(routes::GET_JOB_SPEC, spec)
        .unary(routes::GET_SAMPLES, samples)
        .unary(routes::EXPLAIN_JOB, explain)
        .stream(routes::WATCH_JOB, watch_one)
        .stream(routes::WATCH_JOBS, watch_many)
        .stream(routes::READ_LOG, logs)
}

async fn list(coordinator: Arc<Coordinator>, call: Call<JobFilter>) -> Reply<JobPage> {
    views::read(&coordinator, &call.caller, move |views| views.page(&call.request)).await
}

async fn queue(coordinator: Arc<Coordinator>, call: Call<u32>) -> Reply<JobPage> {
    views::read(&coordinator, &call.caller, move |views| views.queue(call.request)).await
}

async fn get(coordinator: Arc<Coordinator>, call: Call<JobId>) -> Reply<JobView> {
    require_read(&coordinator, &call.caller, call.request, "see its recipe and results").await?;
    current_view(&coordinator, &call.caller, call.request).await
}

async fn get_many(coordinator: Arc<Coordinator>, call: Call<Vec<JobId>>) -> Reply<JobBatch> {
    let read = move |views: &Views<'_>| {
        let mut ids = call.request.into_iter();
        let jobs = views.whole_jobs(&mut ids);
        JobBatch { jobs, remaining: ids.collect() }
    };
    views::read(&coordinator, &call.caller, read).await
}

async fn last(coordinator: Arc<Coordinator>, call: Call<LastQuery>) -> Reply<Option<JobSummary>> {
    views::read(&coordinator, &call.caller, move |views| views.last_job(call.request.among)).await
}

async fn spec(coordinator: Arc<Coordinator>, call: Call<JobId>) -> Reply<JobSpec> {
    let id = call.request;
    require_read(&coordinator, &call.caller, id, "submit it again").await?;
    views::read(&coordinator, &call.caller, move |views| views.job_spec(id)).await?
}

async fn samples(coordinator: Arc<Coordinator>, call: Call<JobId>) -> Reply<Option<Samples>> {
    let id = call.request;
    require_read(&coordinator, &call.caller, id, "read its sample answers").await?;
    views::read(&coordinator, &call.caller, move |views| views.coordinator.journal.samples(id))
        .await
}

async fn explain(coordinator: Arc<Coordinator>, call: Call<JobId>) -> Reply<Explanation> {
    views::read(&coordinator, &call.caller, move |views| views.explain(call.request)).await?
}

async fn watch_one(
    coordinator: Arc<Coordinator>,
    call: Call<WatchRequest>,
    streams: Streams,
) -> Reply<Stream<JobEvent>> {
    let WatchRequest { job, logs } = call.request;
    require_read(&coordinator, &call.caller, job, "watch it").await?;
    streams.spawn(|sender| watch::job(coordinator, call.caller, job, logs, sender))
}

async fn watch_many(
    coordinator: Arc<Coordinator>,
    call: Call<BTreeSet<JobId>>,
    streams: Streams,
) -> Reply<Stream<JobsChanged>> {
    let Call { caller, request: ids, .. } = call;
    if ids.len() > JOBS_PER_WATCH_MAX {
        let message = format!("{} jobs, expected at most {JOBS_PER_WATCH_MAX}", ids.len());
        return Err(Error::LimitExceeded(message));
    }
    coordinator.node.read_barrier().await?;
    streams.spawn(|sender| watch::jobs(coordinator, caller, ids, sender))
}

async fn logs(
    coordinator: Arc<Coordinator>,
    call: Call<LogsRequest>,
    streams: Streams,
) -> Reply<Stream<LogLine>> {
    let LogsRequest { job, follow } = call.request;
    require_read(&coordinator, &call.caller, job, "read its log").await?;
    streams.spawn(|sender| watch::logs(coordinator, job, follow, sender))
}

/// Returns an error unless the job exists and the caller may read it.
pub(super) async fn require_read(
    coordinator: &Coordinator,
    caller: &Caller,
    id: JobId,
    action: &str,
) -> Reply<()> {
    coordinator.node.read_barrier().await?;
    coordinator.state(|state| caller.require_read(state, id, action))
}

/// Returns the view of a job, after the check of the caller's access has passed a read barrier.
pub(super) async fn current_view(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    id: JobId,
) -> Reply<JobView> {
    let view = views::read_again(coordinator, caller, move |views| views.job(id)).await?;
    view.ok_or(Error::Refused(Refusal::UnknownJob(id)))
}
