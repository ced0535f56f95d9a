//! Extras of a job on every way to a client, and the released routes beside them.

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use fleetune_proto::client::watch::JobEvent;
use fleetune_proto::v1::fleet_client::FleetClient;
use fleetune_proto::{Client, v1};
use fleetune_shared::compat_view::ReleasedView;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::open_view::{JobDetails, JobLine};
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary, JobView};
use fleetune_shared::{InputRole, JobId, Recipe, Work};
use http_body_util::BodyExt;
use serde_json::Value;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tower::ServiceExt;

use crate::rig::{Rig, spec, submit};

/// Submits a loop, whose kind no released summary tells. It waits, since there is no agent.
async fn waiting_loop(rig: &Rig) -> JobId {
    let mut job = spec(&rig.client(), rig.folder.path(), "script").await;
    let recipe = Recipe::read("task: loop\nmodel_name_or_path: base\nr: 2\nmax_length: 64");
    job.work = Work::Train { recipe: Box::new(recipe.unwrap()) };
    job.inputs.retain(|input| input.role == InputRole::Model);
    submit(&rig.client(), "script", job).await.unwrap()
}

/// Returns a waiting job from each request for details, and from each for lines.
async fn every_view(client: &Client, id: JobId) -> (Vec<JobDetails>, Vec<JobLine>) {
    let mut details = client.readable_jobs(&[id]).await.unwrap();
    details.push(client.job(id).await.unwrap());
    let mut watch = client.watch(id, false);
    while details.len() < 3 {
        if let JobEvent::Job(job) = watch.next().await.unwrap().unwrap() {
            details.push(*job);
        }
    }
    let mut lines = client.jobs(JobFilter::default()).await.unwrap().jobs;
    lines.extend(client.queue(9).await.unwrap().jobs);
    lines.extend(client.watch_jobs(&[id]).next().await.unwrap().unwrap());
    lines.extend(Box::pin(client.views().overview()).await.unwrap().jobs);
    (details, lines)
}

/// Returns a client of a proxy that lacks the services of open views, as a released coordinator
/// does.
pub(crate) fn without_job_views(rig: &Rig, unknown: fn() -> Response) -> Client {
    let channel = rig.client().channel();
    let pass_on = move |request: Request| {
        let channel = channel.clone();
        async move {
            if request.uri().path().contains("Views/") {
                return unknown();
            }
            channel.oneshot(request.map(tonic::body::Body::new)).await.unwrap().map(Body::new)
        }
    };
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = incoming.local_addr().unwrap();
    let routes = Routes::from(axum::Router::new().fallback(pass_on));
    tokio::spawn(Server::builder().add_routes(routes).serve_with_incoming(incoming));
    Client::connect(&address.to_string()).unwrap()
}

#[tokio::test]
async fn the_stated_kind_reaches_the_client_and_the_page() {
    let rig = Rig::start().await;
    let client = rig.client();
    let id = waiting_loop(&rig).await;
    let (details, lines) = Box::pin(every_view(&client, id)).await;
    assert_eq!(Vec::from_iter(details.iter().map(JobDetails::kind)), [JobKind::Loop; 3]);
    assert_eq!(Vec::from_iter(lines.iter().map(JobLine::kind)), [JobKind::Loop; 4]);
    for (path, pointer) in
        [("/api/jobs/1", "/job"), ("/api/jobs", "/jobs/0"), ("/api/fleet", "/queued/0")]
    {
        let request = Request::get(path).body(tonic::body::Body::empty()).unwrap();
        let body = client.channel().oneshot(request).await.unwrap().into_body();
        let page: Value =
            serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
        let job = page.pointer(pointer).unwrap();
        assert_eq!([&job["kind"], &job["job_kind"]], ["train", "loop"], "{path}");
    }
    let cancelled = client.cancel(id).await.unwrap().with_derived_extras();
    assert_eq!((cancelled.phase, cancelled.kind()), (JobPhase::Cancelled, JobKind::Loop));
    rig.stop().await;
}

#[tokio::test]
async fn without_the_new_routes_the_kind_is_derived() {
    let rig = Rig::start().await;
    let id = waiting_loop(&rig).await;
    // Version 0.2.0 answers an unknown service with a bare 404, and the others with a status.
    let answers: [fn() -> Response; 2] =
        [|| Status::unimplemented("").into_http(), || StatusCode::NOT_FOUND.into_response()];
    for unknown in answers {
        let (details, lines) = Box::pin(every_view(&without_job_views(&rig, unknown), id)).await;
        assert_eq!(Vec::from_iter(details.iter().map(JobDetails::kind)), [JobKind::Loop; 3]);
        assert_eq!(Vec::from_iter(lines.iter().map(JobLine::kind)), [JobKind::Train; 4]);
    }
    rig.stop().await;
}

#[tokio::test]
async fn released_routes_and_functions_give_the_same_job() {
    let rig = Rig::start().await;
    let client = rig.client();
    let id = waiting_loop(&rig).await;
    client.cancel(id).await.unwrap();
    let mut fleet = FleetClient::new(client.transport());
    let job = fleet.get_job(v1::JobRequest { job: id.0 }).await.unwrap().into_inner();
    let job = JobView::try_from(job).unwrap();
    assert_eq!(job.derived_kind(), JobKind::Loop);
    assert_eq!(*client.job(id).await.unwrap(), job);
    let mut page = fleet.list_jobs(v1::ListJobsRequest::default()).await.unwrap().into_inner();
    let line = JobSummary::try_from(page.jobs.remove(0)).unwrap();
    let lines = client.jobs(JobFilter::default()).await.unwrap().jobs;
    assert_eq!(Vec::from_iter(lines.into_iter().map(JobLine::into_released)), [line]);
    rig.stop().await;
}
