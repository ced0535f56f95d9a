//! Logs, metrics and audit logs on several coordinators.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use fleetune_proto::Client;
use fleetune_shared::JobId;

use super::{Cluster, until};
use crate::agent::{FakeAgent, started};
use crate::rig::{GIB, Rig, spec, submit};

const LOG: &str = "jobs/1.log.jsonl";
const METRICS: &str = "jobs/1.metrics.jsonl";

/// Waits until all running members have the same file with this many lines, and returns it.
async fn converged(cluster: &Cluster, name: &str, lines: usize) -> String {
    let read = |rig: &Rig| fs::read_to_string(rig.folder.path().join(name)).ok();
    until(name, async || {
        let first = read(&cluster.members[0]).filter(|text| text.lines().count() == lines)?;
        cluster.members.iter().all(|rig| read(rig).as_ref() == Some(&first)).then_some(first)
    })
    .await
}

fn append(folder: &Path, name: &str, text: &str) {
    let mut file = File::options().append(true).create(true).open(folder.join(name)).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

async fn steps(client: &Client) -> Vec<u64> {
    client.metrics(JobId(1)).await.unwrap().iter().map(|metrics| metrics.step).collect()
}

#[tokio::test]
async fn journals_reach_later_members_and_converge_after_two_leaders_have_written() {
    let first = Rig::start().await;
    let client = first.client();
    submit(&client, "a", spec(&client, first.folder.path(), "a").await).await.unwrap();
    let mut agent = FakeAgent::join(&first, "gpu", GIB).await;
    agent.started().await;
    agent.log(1, 1, "before the others joined").await;
    agent.step(1, 1, 1, 2.0).await;
    agent.report(1, 1, started(30)).await;
    append(first.folder.path(), "notified", "job 8\n");
    let mut cluster = Cluster::around(first, 3).await;
    agent.step(1, 1, 2, 2.0).await;
    let known = converged(&cluster, METRICS, 2).await;
    converged(&cluster, LOG, 1).await;

    // The first leader has written lines that reached nobody.
    let (folder, settings) = cluster.stop(0).await;
    let last = known.lines().last().unwrap();
    let step = |step: u64| last.replace("\"step\":2", &format!("\"step\":{step}")) + "\n";
    append(folder.path(), METRICS, &(step(3) + &step(4) + "{\"step\":5,\"lo"));
    append(folder.path(), LOG, "{\"attempt\":1,\"at_ms\":1,\"text\":\"only here\"}\n");
    append(folder.path(), "notified", "job 9\n");
    let next = &cluster.members[cluster.leader().await];
    let agent = FakeAgent::join_with(next, "gpu", "secret", GIB, &[(1, 1)]).await.unwrap();
    agent.log(1, 1, "at the next leader").await;
    for step in [4, 5] {
        agent.step(1, 1, step, 2.0).await;
    }
    converged(&cluster, METRICS, 4).await;

    cluster.members.push(Rig::start_in(folder, settings).await);
    assert_eq!(converged(&cluster, METRICS, 5).await, (1..=5).map(step).collect::<String>());
    assert!(converged(&cluster, LOG, 3).await.contains("only here"));
    converged(&cluster, "notified", 2).await;
    agent.step(1, 1, 6, 2.0).await;
    converged(&cluster, METRICS, 6).await;
    assert_eq!(steps(&cluster.members[2].client()).await, [1, 2, 3, 4, 5, 6]);
}

#[tokio::test]
#[ignore = "slow"]
async fn every_member_keeps_the_audit_logs_of_all_others_also_of_a_lost_one() {
    let mut cluster = Cluster::around(Rig::start_secured().await, 3).await;
    let own = |rig: &Rig| fs::read_to_string(rig.folder.path().join("audit.jsonl")).unwrap();
    let has_copy = |rig: &Rig, text: &str| {
        let copies = fs::read_dir(rig.folder.path().join("audit")).into_iter().flatten();
        copies.flatten().any(|copy| fs::read_to_string(copy.path()).is_ok_and(|it| it == text))
    };
    // Each member writes lines while it leads.
    for member in [1, 0] {
        let (client, id) = (cluster.members[member].client(), cluster.id(member).await);
        client.transfer_leadership(id).await.unwrap();
        client.cancel(JobId(7)).await.unwrap_err();
    }
    for (writer, reader) in [(0, 1), (0, 2), (1, 0), (1, 2)] {
        let (writer, reader) = (&cluster.members[writer], &cluster.members[reader]);
        until("a copy", async || has_copy(reader, &own(writer)).then_some(())).await;
    }
    let lost = own(&cluster.members[1]);
    assert!(lost.contains("cancel"), "{lost}");
    cluster.stop(1).await;
    let folder = tempfile::tempdir().unwrap();
    let settings = cluster.join_settings(&folder).await;
    let later = Rig::start_in(folder, settings).await;
    until("a copy on the new member", async || has_copy(&later, &lost).then_some(())).await;
}

#[tokio::test]
async fn a_scrub_brings_back_the_journals_that_the_leader_has_lost() {
    let cluster = Cluster::start(3).await;
    let leader = &cluster.members[0];
    let client = leader.client();
    submit(&client, "a", spec(&client, leader.folder.path(), "a").await).await.unwrap();
    let mut agent = FakeAgent::join(leader, "gpu", GIB).await;
    agent.started().await;
    agent.log(1, 1, "kept").await;
    for damage in [|path| fs::remove_file(path), |path| fs::write(path, "")] {
        converged(&cluster, LOG, 1).await;
        damage(leader.folder.path().join(LOG)).unwrap();
        client.scrub(|_| {}).await.unwrap();
    }
    converged(&cluster, LOG, 1).await;
    assert_eq!(client.logs(JobId(1), false).next().await.unwrap().unwrap().text, "kept");
}
