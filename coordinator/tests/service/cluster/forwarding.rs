//! HTTP requests at a follower, and across a change of the leader.

use fleetune_coordinator::Settings;
use fleetune_shared::{Artifact, ArtifactKind};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Cluster;
use super::clients::{freezable, running};
use crate::agent::{checkpoint, started};
use crate::rig::{Rig, upload};

/// Sends a GET with a cookie, and returns the status and the body of its reply.
async fn get(rig: &Rig, path: &str, cookie: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(rig.address).await.unwrap();
    let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nCookie: a={cookie}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    let (head, body) = reply.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.into())
}

#[tokio::test]
async fn a_read_that_a_frozen_leader_does_not_answer_goes_to_the_next() {
    let (folder, settings) = Rig::start().await.stop().await;
    let (proxy, frozen) = freezable(settings.listen).await;
    let settings = Settings { advertise: Some(proxy.to_string()), ..settings };
    let cluster = Cluster::around(Rig::start_in(folder, settings).await, 3).await;
    frozen.cancel();
    assert_eq!(get(&cluster.members[2], "/api/models", "").await, (200, "[]".into()));
}

#[tokio::test]
async fn all_members_have_one_limit_for_headers() {
    for member in &Cluster::start(2).await.members {
        // HTTP/2 has long codes for the second character.
        for cookie in ["b".repeat(32_000), "þ".repeat(16_000)] {
            assert_eq!(get(member, "/api/jobs", &cookie).await.0, 200);
        }
        for bytes in [33_000, 200_000] {
            let (status, body) = get(member, "/api/jobs", &"b".repeat(bytes)).await;
            assert!(status == 431 && body.contains("at most 32768"), "{status} {body}");
        }
    }
}

#[tokio::test]
async fn the_next_leader_has_the_commit_of_a_replaced_checkpoint() {
    const WEIGHTS: &str = "adapter_model.safetensors";
    let cluster = Cluster::start(2).await;
    let rig = &cluster.members[0];
    let (mut agent, client, mut commits) = (running(rig).await, rig.client(), Vec::new());
    agent.report(1, 1, started(30)).await;
    for step in [10, 20] {
        let mut files = Vec::new();
        for name in ["adapter_config.json", WEIGHTS, "report.json"] {
            files.push(upload(&client, rig.folder.path(), name, &step.to_string()).await);
        }
        agent
            .report(1, 1, checkpoint(Artifact { kind: ArtifactKind::Checkpoint, step, files }))
            .await;
        let (_, info) = get(rig, "/api/models/jobs/1/revision/latest", "").await;
        commits.push(serde_json::from_str::<Value>(&info).unwrap()["sha"].take());
        cluster.settled(2).await;
    }
    client.transfer_leadership(cluster.id(1).await).await.unwrap();
    let path = |repo| format!("/{repo}/resolve/{}/{WEIGHTS}", commits[0].as_str().unwrap());
    assert_eq!(get(rig, &path("jobs/1"), "").await, (200, "10".into()));
    assert_eq!(get(rig, &path("bases/1"), "").await.0, 404);
}
