//! Blobs on several coordinators: majority, catching up, repair and garbage collection.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use fleetune_proto::v1::{self, blobs_client::BlobsClient, put_part::Part};
use fleetune_proto::v1::{agent_message, coordinator_message::Message};
use fleetune_shared::{ArtifactFile, ArtifactKind, BlobHash, ByteSize, JobId, JobSelection};
use tokio_stream::wrappers::ReceiverStream;

use super::{Cluster, until};
use crate::agent::{FakeAgent, checkpoint, finished, started};
use crate::rig::{GIB, Rig, artifact, replace_inputs, spec, submit, upload};

fn path(rig: &Rig, blob: BlobHash) -> PathBuf {
    let name = blob.to_string();
    rig.folder.path().join("blobs").join(&name[..2]).join(name)
}

fn partial(rig: &Rig, blob: BlobHash) -> PathBuf {
    rig.folder.path().join("partial").join(blob.to_string())
}

fn hash(bytes: &[u8]) -> BlobHash {
    BlobHash(*blake3::hash(bytes).as_bytes())
}

/// Returns the number of running members with an undamaged copy.
fn copies(cluster: &Cluster, blob: BlobHash) -> usize {
    let is_good = |rig: &&Rig| fs::read(path(rig, blob)).is_ok_and(|bytes| hash(&bytes) == blob);
    cluster.members.iter().filter(is_good).count()
}

async fn await_copies(cluster: &Cluster, blob: BlobHash, count: usize) {
    until("copies of a blob", async || (copies(cluster, blob) == count).then_some(())).await;
}

fn damage(rig: &Rig, blob: BlobHash, at: usize) {
    let mut bytes = fs::read(path(rig, blob)).unwrap();
    bytes[at] ^= 1;
    fs::write(path(rig, blob), bytes).unwrap();
}

/// Submits a job whose only input has this content.
async fn submit_file(rig: &Rig, request: &str, text: &str) -> (JobId, ArtifactFile) {
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut spec = spec(&client, folder, request).await;
    let file = upload(&client, folder, "rows.jsonl", text).await;
    replace_inputs(&mut spec, &file);
    (submit(&client, request, spec).await.unwrap(), file)
}

async fn download(rig: &Rig, file: &ArtifactFile) -> BlobHash {
    let to = tempfile::tempdir().unwrap();
    let to = to.path().join("file");
    rig.client().download(file.blob, file.bytes, &to, |_, _| {}).await.unwrap();
    hash(&fs::read(to).unwrap())
}

#[tokio::test]
async fn acknowledged_files_are_on_a_majority_and_a_member_that_was_down_catches_up() {
    let mut cluster = Cluster::start(3).await;
    let (folder, settings) = cluster.stop(2).await;
    let leader = &cluster.members[0];
    let (job, input) = submit_file(leader, "a", "rows").await;
    assert_eq!(copies(&cluster, input.blob), 2);
    let mut agent = FakeAgent::join(leader, "gpu", GIB).await;
    agent.started().await;
    let result = artifact(&leader.client(), leader.folder.path(), ArtifactKind::Adapter, 30).await;
    assert!(agent.report(job.0, 1, started(30)).await.accepted);
    assert!(agent.report(job.0, 1, finished(result.clone())).await.accepted);
    assert_eq!(copies(&cluster, result.files[0].blob), 2);

    cluster.members.push(Rig::start_in(folder, settings).await);
    await_copies(&cluster, input.blob, 3).await;
    await_copies(&cluster, result.files[0].blob, 3).await;
    until("no missing blobs", async || {
        let view = cluster.members[0].client().members().await.ok()?;
        view.members.iter().all(|member| member.blobs_missing == Some(0)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_report_waits_for_a_majority_and_delays_only_later_reports_of_its_job() {
    let cluster = Cluster::start(3).await;
    let leader = &cluster.members[0];
    let mut agent = FakeAgent::join(leader, "gpu", ByteSize(8 << 30)).await;
    let mut jobs = Vec::new();
    for request in ["a", "b"] {
        jobs.push(submit_file(leader, request, "rows").await.0.0);
        agent.started().await;
    }
    // A folder in the place of its partial file keeps the followers from storing the blob.
    let blob = hash(b"Checkpoint after step 5");
    cluster.members[1..].iter().for_each(|rig| fs::create_dir(partial(rig, blob)).unwrap());
    let saved = artifact(&leader.client(), leader.folder.path(), ArtifactKind::Checkpoint, 5).await;
    assert!(agent.report(jobs[0], 1, started(30)).await.accepted);
    for (sequence, change) in [(100, checkpoint(saved)), (101, started(30))] {
        let report = v1::Report { sequence, job: jobs[0], attempt: 1, change: Some(change) };
        agent.say(agent_message::Message::Report(report)).await;
    }
    assert!(agent.report(jobs[1], 1, started(30)).await.accepted);
    agent.hears_nothing().await;

    fs::remove_dir(partial(&cluster.members[2], blob)).unwrap();
    for sequence in [100, 101] {
        let answer = agent.next().await;
        assert!(matches!(&answer, Some(Message::Ack(it)) if it.sequence == sequence), "{answer:?}");
    }
    assert_eq!(copies(&cluster, blob), 2);
}

#[tokio::test]
async fn a_leader_that_cannot_store_a_blob_serves_and_accepts_it_from_the_others() {
    let cluster = Cluster::start(3).await;
    let next = &cluster.members[1];
    fs::create_dir(partial(next, hash(b"rows"))).unwrap();
    let (_, file) = submit_file(&cluster.members[0], "a", "rows").await;
    next.client().transfer_leadership(cluster.id(1).await).await.unwrap();
    assert_eq!(download(next, &file).await, file.blob);
    let mut again = spec(&next.client(), next.folder.path(), "b").await;
    replace_inputs(&mut again, &file);
    submit(&next.client(), "b", again.clone()).await.unwrap();

    again.inputs[0].file.blob = hash(b"none");
    let refused = submit(&next.client(), "c", again).await.unwrap_err();
    assert!(refused.message.contains("is not uploaded"), "{refused}");
    fs::remove_dir(partial(next, file.blob)).unwrap();
    await_copies(&cluster, file.blob, 3).await;
}

#[tokio::test]
async fn a_large_upload_is_copied_as_it_arrives_and_continues_at_the_next_leader() {
    let mut cluster = Cluster::start(3).await;
    let bytes = vec![7; 16 << 20];
    let blob = hash(&bytes);
    let header = v1::PutHeader { hash: blob.0.to_vec(), bytes: 16 << 20, ..Default::default() };
    let (parts, stream) = tokio::sync::mpsc::channel(2);
    for part in [Part::Header(header), Part::Chunk(bytes[..1000].to_vec())] {
        parts.send(v1::PutPart { part: Some(part) }).await.unwrap();
    }
    let mut blobs = BlobsClient::new(cluster.members[0].client().channel());
    let interrupted = tokio::spawn(async move { blobs.put(ReceiverStream::new(stream)).await });
    let has_begun = |rig| fs::read(partial(rig, blob)).is_ok_and(|it| it.len() == 1000);
    until("partial copies", async || cluster.members.iter().all(has_begun).then_some(())).await;
    cluster.members[0].client().transfer_leadership(cluster.id(1).await).await.unwrap();
    interrupted.await.unwrap().unwrap_err();
    drop(parts);
    cluster.stop(0).await;

    let (client, source) =
        (cluster.members[1].client(), cluster.members[1].folder.path().join("a"));
    assert_eq!(client.stat(&[blob]).await.unwrap(), [Some(1000)]);
    fs::write(&source, bytes).unwrap();
    client.upload_file(&source, |_, _| {}).await.unwrap();
    assert_eq!(copies(&cluster, blob), 2);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_blob_corrupted_in_transit_or_at_rest_is_not_served_and_is_repaired_from_a_peer() {
    let cluster = Cluster::start(3).await;
    let (leader, text) = (&cluster.members[0], "0123456789".repeat(250_000));
    fs::write(partial(&cluster.members[1], hash(text.as_bytes())), "wrong bytes").unwrap();
    let (job, file) = submit_file(leader, "a", &text).await;
    await_copies(&cluster, file.blob, 3).await;

    damage(leader, file.blob, 1_500_000);
    assert_eq!(download(leader, &file).await, file.blob);
    await_copies(&cluster, file.blob, 3).await;

    let scrub = async || {
        let members = cluster.members[1].client().scrub(|_| {}).await.unwrap();
        assert!(members.len() == 3 && members.iter().all(|it| it.problem.is_none()), "{members:?}");
        members
    };
    damage(&cluster.members[2], file.blob, 2_499_999);
    let members = scrub().await;
    assert_eq!(members.iter().map(|it| (it.damaged, it.missing)).max(), Some((1, 0)));
    assert_eq!(copies(&cluster, file.blob), 3);

    cluster.members.iter().for_each(|rig| damage(rig, file.blob, 0));
    assert!(scrub().await.iter().all(|it| it.missing == 1 && it.jobs_affected == [job.0]));
    let counts = async || leader.client().members().await.unwrap().blobs_under_replicated;
    until("the loss in the counts", async || (counts().await == 1).then_some(())).await;
    upload(&leader.client(), leader.folder.path(), "again", &text).await;
    await_copies(&cluster, file.blob, 3).await;
    until("the repair in the counts", async || (counts().await == 0).then_some(())).await;

    cluster.members.iter().for_each(|rig| fs::remove_file(path(rig, file.blob)).unwrap());
    assert!(scrub().await.iter().all(|it| it.missing == 1));
    until("the deletion in the counts", async || (counts().await == 1).then_some(())).await;
}

#[tokio::test]
async fn a_single_coordinator_continues_its_scrub_after_a_restart_and_reports_a_loss() {
    let rig = Rig::start().await;
    let mut blobs =
        [submit_file(&rig, "a", "a").await.1.blob, submit_file(&rig, "b", "b").await.1.blob];
    blobs.sort();
    let bookmark = rig.folder.path().join("scrub.json");
    until("the first pass", async || bookmark.exists().then_some(())).await;
    blobs.iter().for_each(|blob| damage(&rig, *blob, 0));
    fs::write(&bookmark, format!(r#"{{"position":["{}",0],"finished_ms":0}}"#, blobs[1])).unwrap();
    let rig = rig.restart().await;
    let missing = async || rig.client().members().await.unwrap().members[0].blobs_missing;
    until("the loss", async || (missing().await == Some(1)).then_some(())).await;
    assert_eq!(blobs.map(|blob| path(&rig, blob).exists()), [true, false]);
    rig.stop().await;
}

#[tokio::test]
async fn every_member_collects_garbage_and_keeps_uploads_and_blobs_that_are_needed_again() {
    let cluster = Cluster::start(3).await;
    let (leader, client) = (&cluster.members[0], cluster.members[0].client());
    let waiting = upload(&client, leader.folder.path(), "waiting", "no job needs it yet").await;
    for request in ["a", "b"] {
        // The second round finds no confirmations of the first.
        let (job, file) = submit_file(leader, request, "rows").await;
        assert!(copies(&cluster, file.blob) >= 2);
        await_copies(&cluster, file.blob, 3).await;
        client.cancel(job).await.unwrap();
        let selection = JobSelection { jobs: [job].into(), ..JobSelection::default() };
        client.remove_jobs(&selection, false).await.unwrap();
        await_copies(&cluster, file.blob, 0).await;
    }
    assert_eq!(copies(&cluster, waiting.blob), 3);
}

#[tokio::test]
async fn a_member_with_a_stale_state_deletes_nothing_that_the_leader_needs() {
    let first = Rig::start().await;
    let (folder, settings) = first.stop().await;
    let settings = fleetune_coordinator::Settings { blob_age_min: Duration::ZERO, ..settings };
    let mut cluster = Cluster::around(Rig::start_in(folder, settings).await, 3).await;
    let (folder, settings) = cluster.stop(2).await;
    let (_, file) = submit_file(&cluster.members[0], "a", "rows").await;
    let garbage = hash(b"garbage");
    let store = fleetune_blobs::BlobStore::open(folder.path()).unwrap();
    store.put(file.blob, b"rows").unwrap();
    store.put(garbage, b"garbage").unwrap();
    // It could not get the blob again.
    fs::create_dir(folder.path().join("partial").join(file.blob.to_string())).unwrap();
    cluster.members.push(Rig::start_in(folder, settings).await);
    until("the sweep", async || {
        cluster.members[0].client().collect_garbage().await.unwrap();
        (copies(&cluster, garbage) == 0).then_some(())
    })
    .await;
    assert_eq!(copies(&cluster, file.blob), 3);
}
