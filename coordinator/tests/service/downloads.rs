//! The queue of agents that download one base.

use std::path::Path;
use std::time::Duration;

use fleetune_proto::client::BlobSources;
use fleetune_proto::client::download::sources::BaseFile;
use fleetune_proto::client::download::turns::ask_for_turn;
use fleetune_proto::{Client, v1};
use fleetune_shared::download_turn::{SharingAgent, Turn, TurnRequest};
use fleetune_shared::{ArtifactFile, BlobHash, JobId};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::agent::{FakeAgent, offer};
use crate::cluster::{Cluster, until};
use crate::rig::{GIB, Rig, spec, submit, upload};

const PATIENCE: Duration = Duration::from_secs(120);

async fn ask(client: &Client, job: JobId, blob: BlobHash, bytes_left: u64) -> Turn {
    ask_for_turn(client, &TurnRequest { job, blob, bytes_left }).await.unwrap()
}

/// Fills the link with a client's downloads of `file`, which never wait, until only the first of
/// `jobs` may read. Each job lacks more of `blob` than the one before. Returns the last job's turn.
async fn last_turn(
    client: &Client,
    (jobs, blob): (&[JobId], BlobHash),
    (file, folder): (&ArtifactFile, &Path),
) -> Turn {
    let asking = async {
        loop {
            client
                .download(file.blob, file.bytes, &folder.join("pulled"), |_, _| {})
                .await
                .unwrap();
            let mut turns = Vec::new();
            for (job, gib) in jobs.iter().zip(1..) {
                turns.push(ask(client, *job, blob, gib * GIB.0).await);
            }
            if turns.iter().map(|turn| turn.ahead).eq(0..jobs.len()) {
                break turns.pop().unwrap();
            }
        }
    };
    timeout(PATIENCE, Box::pin(asking)).await.unwrap()
}

#[tokio::test]
#[ignore = "slow"]
async fn agents_wait_behind_a_full_link_and_learn_of_one_that_has_finished() {
    let rig = Rig::start_with_lease(Duration::from_secs(600)).await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let job = spec(&client, folder, "job").await;
    let blob = job.inputs[1].file.blob;
    let mut sharing = offer(GIB);
    sharing.share = Some("desk:7071".into());
    let (mut agents, mut jobs) = (Vec::new(), Vec::new());
    for (name, offer) in [("desk", sharing.clone()), ("rack", offer(GIB)), ("lab", offer(GIB))] {
        let mut agent = FakeAgent::join_by(&client, name, (name, 0), offer, &[]).await.unwrap();
        jobs.push(submit(&client, name, job.clone()).await.unwrap());
        assert!(agent.started().await.sources.is_empty());
        client.drain(&name.parse().unwrap(), true).await.unwrap();
        agents.push(agent);
    }
    sharing.blobs_cached.insert(blob);
    let heartbeat = v1::Heartbeat { offer: Some(sharing.into()), ..v1::Heartbeat::default() };
    agents[0].say(v1::agent_message::Message::Heartbeat(heartbeat)).await;
    let reported = async {
        while client.agents().await.unwrap().iter().all(|it| it.offer.blobs_cached.is_empty()) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, reported).await.unwrap();

    // `desk` has the file, but still downloads others.
    let file = upload(&client, folder, "adapter", &"a".repeat(2 << 20)).await;
    let turn = last_turn(&client, (&jobs, blob), (&file, folder)).await;
    assert_eq!(turn, Turn { ahead: 2, peers: Vec::new() });

    ask(&client, jobs[0], blob, 0).await;
    assert_eq!(ask(&client, jobs[1], blob, GIB.0).await, Turn::default());
    let peer = SharingAgent { agent: "desk".parse().unwrap(), address: "desk:7071".into() };
    let turn = last_turn(&client, (&jobs[1..], blob), (&file, folder)).await;
    assert_eq!(turn, Turn { ahead: 1, peers: vec![peer] });
    assert!(ask(&client, jobs[2], file.blob, GIB.0).await.peers.is_empty());
    rig.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_waiting_download_outlasts_its_leader_and_the_next_one_gives_turns() {
    let first = Rig::start_with_lease(Duration::from_secs(600)).await;
    let mut cluster = Cluster::around(first, 3).await;
    let (client, home) = (cluster.members[0].client(), TempDir::new().unwrap());
    let job = spec(&client, home.path(), "job").await;
    let base = &job.inputs[1].file;
    let (mut agents, mut jobs) = (Vec::new(), Vec::new());
    for name in ["desk", "rack"] {
        let mut agent = FakeAgent::join(&cluster.members[0], name, GIB).await;
        jobs.push(submit(&client, name, job.clone()).await.unwrap());
        agent.started().await;
        client.drain(&name.parse().unwrap(), true).await.unwrap();
        agents.push(agent);
    }
    let queue_up = async |client: &Client| {
        let file = upload(client, home.path(), "adapter", &"a".repeat(2 << 20)).await;
        last_turn(client, (&jobs, base.blob), (&file, home.path())).await
    };
    until("the members", async || (client.member_addresses().len() == 3).then_some(())).await;
    assert_eq!(queue_up(&client).await.ahead, 1);

    // The second job now waits for at least two measurements of the link.
    let place = BaseFile { job: jobs[1], other_bytes: 2 * GIB.0 };
    let (mut sources, path) = (place.in_turns(BlobSources::default()), home.path().join("base"));
    let download = client.download_from(&mut sources, base.blob, base.bytes, &path, |_, _| {});
    let stop = async {
        sleep(Duration::from_millis(500)).await;
        cluster.stop(0).await
    };
    let (downloaded, _stopped) =
        tokio::join!(timeout(PATIENCE, Box::pin(download)), Box::pin(stop));
    assert_eq!(downloaded.unwrap().unwrap().blob(), base.blob);
    assert_eq!(queue_up(&client).await.ahead, 1);
}
