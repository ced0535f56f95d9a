//! Clients, agents, coordinators and data folders of another protocol number.

use std::fs::{self, File};

use axum::body::Body;
use fleetune_proto::convert::json::to_json;
use fleetune_proto::protocol::{GREETING_PATH, PROTOCOL_HEADER};
use fleetune_proto::v1::agent_sites_client::AgentSitesClient;
use fleetune_proto::v1::blobs_client::BlobsClient;
use fleetune_proto::{Client, ErrorCode, routes, v1};
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, JobId};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Status};
use tower::ServiceExt;

use crate::agent::{FakeAgent, checkpoint, finished, started};
use crate::rig::{GIB, Rig, hashes_below, spec, submit};

const OWN: &str = env!("CARGO_PKG_VERSION");

/// Returns a request of version 0.8.0, and one of a later number, each with the upgrade that it needs.
pub(crate) fn of_other_numbers<T: Clone>(message: T) -> [(Request<T>, String); 2] {
    let mut newer = Request::new(message.clone());
    let version = format!("{} 99.0.0", PROTOCOL + 1);
    newer.metadata_mut().insert(PROTOCOL_HEADER, version.parse().unwrap());
    [(Request::new(message), format!(" to {OWN}")), (newer, " to 99.0.0".to_owned())]
}

/// Asserts a refusal that no client retries.
pub(crate) fn assert_refused(status: &Status, upgrade: &str) {
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    assert!(status.message().ends_with(upgrade), "{status}");
}

async fn queued_job(rig: &Rig, name: &str) -> JobId {
    let client = rig.client();
    submit(&client, name, spec(&client, rig.folder.path(), name).await).await.unwrap()
}

/// Uploads the only file of an artifact without a number.
async fn unnumbered_artifact(rig: &Rig, kind: ArtifactKind, step: u64) -> Artifact {
    let bytes = format!("step {step}").into_bytes();
    let (blob, size) = (BlobHash(*blake3::hash(&bytes).as_bytes()), ByteSize(bytes.len() as u64));
    let blobs = vec![v1::SmallBlob { hash: blob.0.to_vec(), bytes }];
    let request = v1::PutSmallRequest { blobs, upload: String::new() };
    BlobsClient::new(rig.client().channel()).put_small(request).await.unwrap();
    let name = "weights.bin".to_owned().try_into().unwrap();
    Artifact { kind, step, files: vec![ArtifactFile { name, blob, bytes: size }] }
}

#[tokio::test]
async fn a_client_of_another_number_changes_nothing() {
    let rig = Rig::start().await;
    let (client, job) = (rig.client(), queued_job(&rig, "job").await);
    for (request, upgrade) in of_other_numbers(job) {
        let refusal = routes::CANCEL_JOB.send(client.channel(), request).await.unwrap_err();
        assert_refused(&refusal, &upgrade);
    }
    assert_eq!(client.job(job).await.unwrap().phase, JobPhase::Queued);
    rig.stop().await;
}

#[tokio::test]
async fn a_client_sends_no_change_to_a_coordinator_without_a_number() {
    let rig = Rig::start().await;
    let (job, channel) = (queued_job(&rig, "job").await, rig.client().channel());
    // Version 0.8.0 answers everything but the greeting.
    let pass_on = move |request: axum::extract::Request| {
        let channel = channel.clone();
        async move {
            if request.uri().path() == GREETING_PATH {
                return Status::unimplemented("").into_http::<Body>();
            }
            channel.oneshot(request.map(tonic::body::Body::new)).await.unwrap().map(Body::new)
        }
    };
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let client = Client::connect(&incoming.local_addr().unwrap().to_string()).unwrap();
    let routes = Routes::from(axum::Router::new().fallback(pass_on));
    tokio::spawn(Server::builder().add_routes(routes).serve_with_incoming(incoming));

    let error = client.cancel(job).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Refused);
    assert!(error.message.ends_with(&format!("upgrade the coordinator to {OWN}")), "{error}");
    assert_eq!(rig.client().job(job).await.unwrap().phase, JobPhase::Queued);
    rig.stop().await;
}

#[tokio::test]
async fn an_old_agent_saves_and_finishes_its_job_and_gets_no_other() {
    let rig = Rig::start().await;
    let (client, upgrade) = (rig.client(), format!("upgrade the agent to {OWN}"));
    let report_site = async || {
        let site = to_json(&serde_json::json!({"agent": "desk"}));
        AgentSitesClient::new(client.channel()).report(site).await
    };
    // Its log gets this error, which does not keep it from its session.
    let told = report_site().await.unwrap_err();
    assert!(told.code() == Code::InvalidArgument && told.message().ends_with(&upgrade), "{told}");
    let mut agent = FakeAgent::join(&rig, "desk", GIB).await;
    let running = queued_job(&rig, "running").await;
    agent.started().await;
    agent.report(running.0, 1, started(30)).await;

    assert!(report_site().await.is_ok(), "an agent with a session is not told again");
    let mut old = FakeAgent::unnumbered(&rig, "desk", &[(running.0, 1)]).await;
    let waiting = queued_job(&rig, "waiting").await;
    let saved = unnumbered_artifact(&rig, ArtifactKind::Checkpoint, 10).await;
    assert!(old.report(running.0, 1, checkpoint(saved)).await.accepted);
    let result = unnumbered_artifact(&rig, ArtifactKind::Adapter, 30).await;
    assert!(old.report(running.0, 1, finished(result)).await.accepted);
    assert_eq!(client.job(running).await.unwrap().phase, JobPhase::Succeeded);

    old.hears_nothing().await;
    let why = client.explain(waiting).await.unwrap().summary;
    let listed = client.agents().await.unwrap()[0].needed_upgrade.clone().unwrap();
    assert!(why.contains(&upgrade) && listed.ends_with(&upgrade), "{why}\n{listed}");
    assert_eq!(FakeAgent::join(&rig, "desk", GIB).await.started().await.job, waiting.0);
    rig.stop().await;
}

#[tokio::test]
async fn a_data_folder_of_a_newer_number_is_refused_and_keeps_every_byte() {
    let rig = Rig::start().await;
    queued_job(&rig, "kept").await;
    let (folder, settings) = rig.stop().await;
    let (data, database) = (folder.path(), folder.path().join("raft"));
    // sled's threads hold this lock until their last write.
    File::options().write(true).open(database.join("sled/db")).unwrap().lock().unwrap();
    assert_eq!(fs::read_to_string(database.join("format")).unwrap(), format!("{PROTOCOL}\n"));
    fs::write(database.join("format"), format!("{}\n", PROTOCOL + 1)).unwrap();
    // A start would empty the lock, create the reserve, and delete a migration that has only begun.
    fs::write(data.join("lock"), "of the newer version").unwrap();
    fs::remove_file(database.join("reserve")).unwrap();
    fs::create_dir(data.join("raft.migrating")).unwrap();

    let assert_refused_untouched = async |recovery: &str| {
        let before = hashes_below(data);
        let started = fleetune_coordinator::serve(settings.clone(), drop, async {}).await;
        let error = started.unwrap_err().to_string();
        assert!(error.contains("a newer version of Fleetune wrote it"), "{error}");
        let error =
            fleetune_coordinator::recover(data, &fleetune_coordinator::RecoverOptions::default())
                .unwrap_err()
                .to_string();
        assert!(error.contains(recovery), "{error}");
        assert_eq!(hashes_below(data), before);
    };
    assert_refused_untouched("a newer version of Fleetune wrote it").await;
    // The newer version was killed between the last two renames of a migration.
    fs::rename(&database, data.join("raft.migrated")).unwrap();
    assert_refused_untouched("there is no state of a fleet").await;
}
