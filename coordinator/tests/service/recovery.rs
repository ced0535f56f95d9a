//! Recovery from a lost or an old database.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fleetune_coordinator::Settings;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Artifact, ArtifactKind, JobId};

use crate::agent::{FakeAgent, finished, started};
use crate::rig::{GIB, Rig, artifact, spec, submit, upload};

/// Runs a job until it has succeeded.
async fn finish(rig: &Rig, agent: &mut FakeAgent, request: &str) -> (JobId, Artifact) {
    let (client, folder) = (rig.client(), rig.folder.path());
    let id = submit(&client, request, spec(&client, folder, request).await).await.unwrap();
    assert_eq!(agent.started().await.job, id.0);
    agent.log(id.0, 1, request).await;
    let result = artifact(&client, folder, ArtifactKind::Adapter, id.0).await;
    assert!(agent.report(id.0, 1, finished(result.clone())).await.accepted);
    // The file is written shortly after the reply.
    while !folder.join(format!("jobs/{id}.result.json")).exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (id, result)
}

async fn is_whole(client: &Client, folder: &Path, artifact: &Artifact) {
    let file = &artifact.files[0];
    client.download(file.blob, file.bytes, &folder.join("got"), |_, _| {}).await.unwrap();
    fs::remove_file(folder.join("got")).unwrap();
}

async fn log_of(client: &Client, job: JobId) -> Vec<String> {
    let (mut log, mut lines) = (client.logs(job, false), Vec::new());
    while let Some(line) = log.next().await.unwrap() {
        lines.push(line.text);
    }
    lines
}

/// Restarts the coordinator in the same folder. Files without a job are removed at once.
async fn start_again(rig: Rig, change: impl FnOnce(&Path)) -> Rig {
    let (folder, settings) = rig.stop().await;
    change(folder.path());
    Rig::start_in(folder, Settings { blob_age_min: Duration::ZERO, ..settings }).await
}

#[tokio::test]
async fn without_its_database_a_coordinator_finds_every_result_again() {
    let rig = Rig::start().await;
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let (first, result) = finish(&rig, &mut agent, "first").await;
    let (client, folder) = (rig.client(), rig.folder.path());
    // This job has not ended. Its number is not used again.
    let lost = submit(&client, "lost", spec(&client, folder, "lost").await).await.unwrap();
    agent.started().await;
    agent.log(lost.0, 1, "lost").await;
    agent.report(99, 1, started(1)).await;
    let unnamed = upload(&client, folder, "unnamed", "needed by no job").await;

    // As the message about a damaged database recommends.
    let rig = start_again(rig, |folder| {
        fs::rename(folder.join("raft"), folder.join("raft.damaged")).unwrap();
    })
    .await;
    let client = rig.client();
    let job = client.job(first).await.unwrap();
    assert_eq!((job.phase, job.artifact.as_ref()), (JobPhase::Succeeded, Some(&result)));
    assert_eq!(client.job(lost).await.unwrap_err().code, ErrorCode::NotFound);
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let (second, _) = finish(&rig, &mut agent, "second").await;
    assert!(second > lost, "{second}");
    assert_eq!(log_of(&client, first).await, ["first"]);
    assert_eq!(log_of(&client, second).await, ["second"]);
    is_whole(&client, rig.folder.path(), &result).await;
    // Blobs without a job are set aside and not removed.
    let aside = fs::read_dir(rig.folder.path().join("set-aside")).unwrap().next().unwrap().unwrap();
    assert!(aside.path().join(unnamed.blob.to_string()).exists());
    assert!(aside.path().join(format!("logs/{lost}.log.jsonl")).exists());
    rig.stop().await;
}

#[tokio::test]
async fn a_database_put_back_from_a_copy_loses_no_result_since() {
    let rig = Rig::start().await;
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let (first, before) = finish(&rig, &mut agent, "first").await;
    let copy = |from: &str, to: &str, folder: &Path| {
        let copied =
            Command::new("cp").arg("-a").args([folder.join(from), folder.join(to)]).status();
        assert!(copied.unwrap().success());
    };
    let rig = start_again(rig, |folder| copy("raft", "raft.copy", folder)).await;
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let (second, since) = finish(&rig, &mut agent, "second").await;
    let rig = start_again(rig, |folder| {
        fs::remove_dir_all(folder.join("raft")).unwrap();
        copy("raft.copy", "raft", folder);
    })
    .await;
    let client = rig.client();
    for (id, result) in [(first, before), (second, since)] {
        assert_eq!(client.job(id).await.unwrap().artifact.as_ref(), Some(&result), "job {id}");
        is_whole(&client, rig.folder.path(), &result).await;
    }
    rig.stop().await;
}

#[tokio::test]
async fn an_assignment_that_is_not_taken_up_is_sent_again() {
    let rig = Rig::start_with_lease(std::time::Duration::from_secs(3)).await;
    let client = rig.client();
    let spec = crate::rig::spec(&client, rig.folder.path(), "ignored").await;
    let mut agent = FakeAgent::join(&rig, "a", GIB).await;
    let _beats = agent.keep_alive(GIB);
    crate::rig::submit(&client, "r", spec).await.unwrap();
    let first = agent.started().await;
    assert_eq!(agent.started().await, first);
}
