//! Removal of jobs, results and agents, and of files that no other job needs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_proto::ErrorCode;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Artifact, ArtifactKind, BlobHash, ByteSize, JobId, JobSelection, JobSpec};

use crate::agent::{FakeAgent, checkpoint, finished, started};
use crate::rig::{GIB, Rig, artifact, spec, submit, upload};

pub(crate) fn only(job: JobId) -> JobSelection {
    JobSelection { jobs: [job].into(), ..JobSelection::default() }
}

fn blob_path(folder: &Path, blob: BlobHash) -> PathBuf {
    let name = blob.to_string();
    folder.join("blobs").join(&name[..2]).join(&name)
}

pub(crate) async fn disappears(path: &Path) {
    for _ in 0..6000 {
        if !path.exists() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{} is still there", path.display());
}

/// Trains a job on the fake agent until it has succeeded.
pub(crate) async fn train(
    rig: &Rig,
    agent: &mut FakeAgent,
    spec: JobSpec,
    step: u64,
) -> (JobId, Artifact) {
    let (client, folder) = (rig.client(), rig.folder.path());
    let id = submit(&client, &spec.name.clone(), spec).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    agent.log(id.0, 1, "half way").await;
    let result = artifact(&client, folder, ArtifactKind::Adapter, step).await;
    assert!(agent.report(id.0, 1, finished(result.clone())).await.accepted);
    (id, result)
}

#[tokio::test]
async fn removing_a_job_keeps_only_shared_blobs() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path().to_owned());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let shared = spec(&client, &folder, "first").await;
    let data = shared.inputs[0].file.blob;
    let other = JobSpec { name: "second".into(), ..shared.clone() };
    let (first, adapter) = train(&rig, &mut agent, shared, 30).await;
    let (second, _) = train(&rig, &mut agent, other, 31).await;
    let (adapter, bytes) = (adapter.files[0].blob, adapter.bytes());

    let log = folder.join(format!("jobs/{first}.log.jsonl"));
    assert!(log.exists());
    let planned = client.remove_jobs(&only(first), true).await.unwrap();
    assert_eq!((planned.jobs.len(), planned.bytes_freed), (1, bytes));
    assert_eq!(client.job(first).await.unwrap().phase, JobPhase::Succeeded, "a dry run");
    assert_eq!(client.remove_jobs(&only(first), false).await.unwrap(), planned);
    assert_eq!(client.job(first).await.unwrap_err().code, ErrorCode::NotFound);
    disappears(&blob_path(&folder, adapter)).await;
    disappears(&log).await;
    assert!(blob_path(&folder, data).exists(), "the second job has it too");
    assert!(folder.join(format!("jobs/{second}.log.jsonl")).exists());
    // As for a retry after a lost reply.
    assert!(client.remove_jobs(&only(first), false).await.unwrap().jobs.is_empty());

    client.remove_jobs(&only(second), false).await.unwrap();
    disappears(&blob_path(&folder, data)).await;
    let rig = rig.restart().await;
    let next = submit(&client, "third", spec(&client, &folder, "third").await).await.unwrap();
    assert_eq!(next, JobId(3), "numbers are given once");
    rig.stop().await;
}

#[tokio::test]
async fn removing_a_result_keeps_its_job() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path().to_owned());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let spec = spec(&client, &folder, "first").await;
    let (id, result) = train(&rig, &mut agent, spec, 30).await;
    let removed = client.remove_files(&only(id), false).await.unwrap();
    assert!(removed.bytes_freed > result.bytes(), "its data is needed no more");
    disappears(&blob_path(&folder, result.files[0].blob)).await;
    let job = client.job(id).await.unwrap();
    assert_eq!((job.phase, &job.artifact), (JobPhase::Succeeded, &None));
    assert!(job.files_removed_ms.is_some() && job.lineage.is_some());
    assert!(client.remove_files(&only(id), false).await.unwrap().jobs.is_empty());
    rig.stop().await;
}

#[tokio::test]
async fn removal_of_needed_data_is_refused_with_a_hint() {
    let rig = Rig::start().await;
    let (client, folder) = (rig.client(), rig.folder.path().to_owned());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = submit(&client, "one", spec(&client, &folder, "first").await).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    let saved = artifact(&client, &folder, ArtifactKind::Checkpoint, 10).await;
    assert!(agent.report(id.0, 1, checkpoint(saved.clone())).await.accepted);
    let error = client.remove_jobs(&only(id), false).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Refused);
    assert!(error.message.contains("`fleetune job cancel 1`"), "{error}");
    let everything = client.remove_jobs(&JobSelection::default(), false).await.unwrap_err();
    assert_eq!(everything.code, ErrorCode::Invalid, "{everything}");
    let never = client.remove_jobs(&only(JobId(9)), false).await.unwrap_err();
    assert_eq!(never.code, ErrorCode::NotFound);

    let name = "bench-1".parse().unwrap();
    let error = client.forget_agent(&name).await.unwrap_err();
    assert!(error.message.contains("is connected"), "{error}");
    drop(agent);
    while client.forget_agent(&name).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(client.job(id).await.unwrap().phase, JobPhase::Queued, "it goes on elsewhere");
    // The name is free for any key.
    let mut other = FakeAgent::join_with(&rig, "bench-1", "other", GIB, &[]).await.unwrap();
    assert_eq!(other.started().await.attempt, 2);

    // A cancelled job keeps its checkpoint until it is removed.
    client.cancel(id).await.unwrap();
    let left = client.remove_jobs(&only(id), true).await.unwrap().bytes_freed;
    let data = upload(&client, &folder, "rows.jsonl", r#"{"prompt":"a","completion":"b"}"#).await;
    assert_eq!(left, ByteSize(data.bytes.0 + saved.bytes().0));
    rig.stop().await;
}

#[tokio::test]
async fn a_result_expires_once_the_coordinator_has_run_for_the_retention_time() {
    let (folder, mut settings) = Rig::start().await.stop().await;
    let keep = *settings.keep_results.insert(Duration::from_millis(50));
    let rig = Rig::start_in(folder, settings).await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let (_, adapter) = train(&rig, &mut agent, spec(&client, folder, "old").await, 30).await;
    tokio::time::sleep(2 * keep).await;
    // A removal starts the clean-up.
    let (other, _) = train(&rig, &mut agent, spec(&client, folder, "other").await, 31).await;
    client.remove_jobs(&only(other), false).await.unwrap();
    disappears(&blob_path(folder, adapter.files[0].blob)).await;
    rig.stop().await;
}
