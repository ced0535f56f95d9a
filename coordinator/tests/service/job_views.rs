//! The view of a job on every way to a client.

use axum::extract::Request;
use fleetune_proto::Client;
use fleetune_proto::client::watch::JobEvent;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary, JobView};
use fleetune_shared::{InputRole, JobId, Recipe, Work};
use http_body_util::BodyExt;
use serde_json::Value;
use tower::ServiceExt;

use crate::rig::{Rig, spec, submit};

/// Submits a loop, whose `kind` is `train`. It waits, since there is no agent.
async fn waiting_loop(rig: &Rig) -> JobId {
    let mut job = spec(&rig.client(), rig.folder.path(), "script").await;
    let recipe = Recipe::read("task: loop\nmodel_name_or_path: base\nr: 2\nmax_length: 64");
    job.work = Work::Train { recipe: Box::new(recipe.unwrap()) };
    job.inputs.retain(|input| input.role == InputRole::Model);
    submit(&rig.client(), "script", job).await.unwrap()
}

/// Returns a waiting job from each request for details, and from each for lines.
async fn every_view(client: &Client, id: JobId) -> (Vec<JobView>, Vec<JobSummary>) {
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
    lines.extend(Box::pin(client.overview()).await.unwrap().jobs);
    (details, lines)
}

#[tokio::test]
async fn the_stated_kind_reaches_the_client_and_the_page() {
    let rig = Rig::start().await;
    let client = rig.client();
    let id = waiting_loop(&rig).await;
    let (details, lines) = Box::pin(every_view(&client, id)).await;
    assert_eq!(Vec::from_iter(details.iter().map(JobView::kind)), [JobKind::Loop; 3]);
    assert_eq!(Vec::from_iter(lines.iter().map(JobSummary::kind)), [JobKind::Loop; 4]);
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
    let cancelled = client.cancel(id).await.unwrap();
    assert_eq!((cancelled.phase, cancelled.kind()), (JobPhase::Cancelled, JobKind::Loop));
    rig.stop().await;
}

#[tokio::test]
async fn the_reply_to_a_change_is_the_whole_view() {
    let rig = Rig::start().await;
    let client = rig.client();
    let id = waiting_loop(&rig).await;
    let cancelled = client.cancel(id).await.unwrap();
    assert_eq!(cancelled.status(), "cancelled");
    assert_eq!(client.job(id).await.unwrap(), cancelled);
    rig.stop().await;
}
