//! Refused requests and their error messages.

use std::time::Duration;

use fleetune_coordinator::{Settings, serve};
use fleetune_proto::client::Outcome;
use fleetune_proto::routes::messages::{SubmitRequest, WatchRequest};
use fleetune_proto::v1::report::Change;
use fleetune_proto::v1::{self, agents_client::AgentsClient};
use fleetune_proto::{ErrorCode, routes};
use fleetune_shared::view::{JobFilter, JobPhase};
use fleetune_shared::{
    ArtifactKind, BlobHash, ByteSize, JobId, JobSpec, Recipe, RequestId, Submission, Work,
};
use tonic::{Code, Request};

use crate::agent::{FakeAgent, checkpoint, finished, started};
use crate::rig::{GIB, Rig, artifact, spec, submit};

#[tokio::test]
async fn a_job_that_fits_nowhere_is_answered_with_the_numbers() {
    let rig = Rig::start().await;
    let client = rig.client();
    let _agent = FakeAgent::join(&rig, "tiny", ByteSize(8 << 20)).await;
    let spec = spec(&client, rig.folder.path(), "big").await;
    let outcomes = client.submit(&RequestId("one".into()), &[spec]).await.unwrap();
    let [Outcome::Refused(why)] = &outcomes[..] else { panic!("{outcomes:?}") };
    assert!(why.summary.contains("`tiny`"), "{}", why.summary);
    assert!(why.gpus[0].vram_bytes_needed > ByteSize(8 << 20), "sized by the coordinator");
    assert_eq!(client.jobs(JobFilter::default()).await.unwrap().total, 0);
    rig.stop().await;
}

#[tokio::test]
async fn invalid_submission_error_names_the_field() {
    let rig = Rig::start().await;
    let client = rig.client();
    let good = spec(&client, rig.folder.path(), "good").await;

    let mut absent = good.clone();
    absent.inputs[0].file.blob = BlobHash([7; 32]);
    let mut longer = good.clone();
    longer.inputs[0].file.bytes.0 += 1;
    let mut twice = good.clone();
    twice.inputs.push(twice.inputs[0].clone());
    let cases = [
        (absent, ErrorCode::NotFound, "`rows.jsonl` (blob 070707070707) is not uploaded"),
        (longer, ErrorCode::Invalid, "`rows.jsonl` is declared with"),
        (twice, ErrorCode::Invalid, "two input files named `rows.jsonl`"),
    ];
    for (spec, code, part) in cases {
        let error = submit(&client, "bad", spec).await.unwrap_err();
        assert_eq!(error.code, code, "{error}");
        assert!(error.message.contains(part), "{error}");
    }

    let with_key = |key: &str| {
        let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{key}"));
        JobSpec { work: Work::Train { recipe: Box::new(recipe.unwrap()) }, ..good.clone() }
    };
    let error = submit(&client, "bad", with_key("r: 65")).await.unwrap_err();
    assert!(error.message.contains("hidden_size, 64"), "{error}");
    let with_path = with_key("chat_template_path: /etc/shadow");
    assert!(client.plan(&with_path).await.unwrap_err().message.contains("`chat_template_path`"));
    let error = submit(&client, "bad", with_path).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Invalid);
    assert!(error.message.contains("`chat_template_path`"), "{error}");
    let error = submit(&client, "", good.clone()).await.unwrap_err();
    assert!(error.message.contains("request id"), "{error}");
    let work = Submission::Jobs(vec![good; 1001]).into();
    let request = Request::new(SubmitRequest { request_id: RequestId("bad".into()), work });
    let status = routes::SUBMIT_WORK.send(client.transport(), request).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert_eq!(client.jobs(JobFilter::default()).await.unwrap().total, 0);
    rig.stop().await;
}

#[tokio::test]
async fn unknown_ids_are_not_found() {
    let rig = Rig::start().await;
    let client = rig.client();
    let job = JobId(99);
    let errors = [
        client.job(job).await.unwrap_err(),
        client.cancel(job).await.unwrap_err(),
        client.metrics(job).await.unwrap_err(),
        client.watch(job, false).next().await.unwrap_err(),
        client.drain(&"nobody".parse().unwrap(), true).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.code, ErrorCode::NotFound, "{error}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn a_checkpoint_is_not_believed_before_its_blobs_are_here() {
    let rig = Rig::start().await;
    let client = rig.client();
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "one", spec(&client, rig.folder.path(), "first").await).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    let mut missing = artifact(&client, rig.folder.path(), ArtifactKind::Checkpoint, 10).await;
    missing.files[0].blob = BlobHash([9; 32]);
    let ack = agent.report(id.0, 1, checkpoint(missing)).await;
    assert!(!ack.accepted && ack.reason.contains("is not uploaded"), "{ack:?}");
    assert_eq!(ack.refusal(), v1::AckRefusal::NotUploaded);
    assert_eq!(client.job(id).await.unwrap().checkpoint_step, None);
    rig.stop().await;
}

#[tokio::test]
async fn unserializable_number_never_reaches_the_log() {
    let rig = Rig::start().await;
    let client = rig.client();
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "one", spec(&client, rig.folder.path(), "first").await).await.unwrap();
    agent.started().await;
    let result = artifact(&client, rig.folder.path(), ArtifactKind::Adapter, 30).await;
    let Change::Finished(mut done) = finished(result.clone()) else { unreachable!() };
    done.summary.as_mut().unwrap().loss_last = f64::NAN;
    let ack = agent.report(id.0, 1, Change::Finished(done)).await;
    assert!(!ack.accepted && ack.reason.contains("cannot be serialised"), "{ack:?}");
    assert!(agent.report(id.0, 1, finished(result)).await.accepted);
    let rig = rig.restart().await;
    assert_eq!(client.job(id).await.unwrap().phase, JobPhase::Succeeded);
    rig.stop().await;
}

#[tokio::test]
async fn an_agents_name_is_its_own() {
    let rig = Rig::start().await;
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let Err(status) = FakeAgent::join_with(&rig, "bench-1", "other", GIB, &[]).await else {
        panic!("an agent with another key took the name")
    };
    assert_eq!(status.code(), Code::AlreadyExists);
    agent.hears_nothing().await;
    // A new connection of the same agent ends its older session.
    let _again = FakeAgent::join(&rig, "bench-1", GIB).await;
    assert!(agent.next().await.is_none());

    let mut raw = AgentsClient::new(rig.client().channel());
    let beat = v1::AgentMessage {
        message: Some(v1::agent_message::Message::Heartbeat(v1::Heartbeat {
            offer: None,
            telemetry: None,
            now_ms: 0,
        })),
    };
    let status = raw.session(tokio_stream::iter([beat])).await.unwrap_err();
    assert!(status.message().contains("begins with a hello"), "{status}");
    rig.stop().await;
}

#[tokio::test]
async fn two_copies_of_an_agent_do_not_take_each_others_place() {
    let rig = Rig::start_with_lease(Duration::from_secs(2)).await;
    let join = |instance| FakeAgent::join_as(&rig, "bench-1", ("secret", instance), GIB, &[]);
    let mut first = join(1).await.unwrap();
    let _beats = first.keep_alive(GIB);
    let refused = join(2).await.err().expect("a copy took the name");
    assert_eq!(refused.code(), Code::AlreadyExists);
    assert!(refused.message().contains("another machine or data folder"), "{refused}");
    first.hears_nothing().await;
    // After a restart with the same folder, the agent does not wait.
    let mut first = join(1).await.unwrap();
    // After a power failure, the machine has booted again: the old connection is open but silent
    // for a lease.
    let _second = join(3).await.unwrap();
    assert!(first.next().await.is_none());
    rig.stop().await;
}

#[tokio::test]
async fn a_folder_has_one_coordinator_and_a_port_one_listener() {
    let rig = Rig::start().await;
    let never = || std::future::pending::<()>();
    let again = Settings { listen: "127.0.0.1:0".parse().unwrap(), ..rig.settings() };
    let error = serve(again, |_| {}, never()).await.unwrap_err();
    assert!(error.to_string().contains("another coordinator runs in"), "{error}");
    let other = tempfile::TempDir::new().unwrap();
    let error =
        serve(Settings { listen: rig.address, ..Settings::new(other.path()) }, |_| {}, never())
            .await
            .unwrap_err();
    assert!(error.to_string().contains("cannot listen on"), "{error}");
    let hasty = Settings { lease: Duration::from_secs(2), ..Settings::new(other.path()) };
    let error = serve(hasty, |_| {}, never()).await.unwrap_err();
    assert!(error.to_string().contains("at least three heartbeats"), "{error}");
    rig.stop().await;
}

#[tokio::test]
async fn a_shutdown_ends_the_streams_of_watchers() {
    let rig = Rig::start().await;
    let client = rig.client();
    let id = submit(&client, "one", spec(&client, rig.folder.path(), "first").await).await.unwrap();
    let _agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let request = Request::new(WatchRequest { job: id, logs: true });
    let mut watch = routes::WATCH_JOB.open(client.transport(), request).await.unwrap();
    watch.message().await.unwrap();
    let ended = async move {
        loop {
            match watch.message().await {
                Ok(event) => assert!(event.is_some(), "the stream ended without a reason"),
                Err(status) => break status,
            }
        }
    };
    let (status, _) =
        tokio::join!(tokio::time::timeout(Duration::from_secs(60), ended), rig.stop());
    let status = status.expect("the stream ends");
    assert!(status.message().contains("the coordinator is stopping"), "{status}");
}
