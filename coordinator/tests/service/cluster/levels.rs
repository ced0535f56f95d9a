//! Agents and members that cannot read all that the leader can.

use std::fs;
use std::path::Path;

use fleetune_proto::client::agent_sites::report_site;
use fleetune_proto::client::group_stops::stop_group;
use fleetune_proto::members::MemberId;
use fleetune_proto::v1::{self, agent_message::Message, peers_client::PeersClient};
use fleetune_scheduler::state::LEVEL;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    AnnotatedSubmission, Annotation, AnnotationChange, ByteSize, JobId, JobSpec, Offer, Recipe,
    RequestId, Submission, SweepSpec, Work,
};

use super::{Cluster, until};
use crate::agent::{FakeAgent, offer, started};
use crate::rig::{GIB, Rig, spec, submit, sweep};

/// A key of level 2.
const NEW_KEY: &str = "system_prompt: Be brief.";

/// Returns a job of level 1, and one with [`NEW_KEY`].
async fn jobs(rig: &Rig) -> (JobSpec, JobSpec) {
    let plain = spec(&rig.client(), rig.folder.path(), "job").await;
    let keys = format!("model_name_or_path: m\ndataset_name: d\nmax_length: 64\n{NEW_KEY}");
    let work = Work::Train { recipe: Box::new(Recipe::read(&keys).unwrap()) };
    (plain.clone(), JobSpec { work, ..plain })
}

/// Starts three members and stops the third, so that only the test announces its level.
async fn with_stopped_member() -> (Cluster, MemberId) {
    let mut cluster = Cluster::start(3).await;
    let third = cluster.id(2).await;
    cluster.stop(2).await;
    (cluster, third)
}

/// Tells the leader that a member has started with a version that reads `level`.
async fn announce(cluster: &Cluster, member: MemberId, level: u32) {
    let leader = cluster.leader().await;
    let client = cluster.members[leader].client();
    let name = client.members().await.unwrap().cluster;
    let receiver = format!("{name} {}", cluster.id(leader).await);
    let profile = Some(v1::MemberProfile { level, version: "other".into(), ..Default::default() });
    let mut request = tonic::Request::new(v1::Announcement { profile, ..Default::default() });
    request.metadata_mut().insert("fleetune-member", member.to_string().parse().unwrap());
    request.metadata_mut().insert("fleetune-receiver", receiver.parse().unwrap());
    PeersClient::new(client.channel()).announce(request).await.unwrap();
}

#[tokio::test]
async fn a_job_with_a_new_key_waits_for_a_new_agent() {
    let rig = Rig::start().await;
    let (client, (plain, newer)) = (rig.client(), jobs(&rig).await);
    let newer = submit(&client, "newer", newer).await.unwrap();
    let plain = submit(&client, "plain", plain).await.unwrap();
    let mut old = FakeAgent::of_version(&rig, "old", "0.1.0").await;
    assert_eq!(old.started().await.job, plain.0);
    let why = client.explain(newer).await.unwrap().summary;
    assert!(why.ends_with("cannot read `system_prompt`; upgrade it to 0.4.0"), "{why}");
    let mut new = FakeAgent::of_version(&rig, "new", "0.4.0").await;
    assert_eq!(new.started().await.job, newer.0);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_member_postpones_trials_with_a_new_key_and_no_other_job() {
    let (cluster, third) = with_stopped_member().await;
    let rig = &cluster.members[0];
    let (client, (plain, newer)) = (rig.client(), jobs(rig).await);
    let keys = format!("{NEW_KEY}\nsweep: {{max_concurrent: 1, parameters: {{r: [2, 4]}}}}");
    client.start_sweep(&RequestId("sweep".into()), sweep(&plain, &keys)).await.unwrap();
    until("the first trial", async || client.job(JobId(1)).await.ok()).await;

    announce(&cluster, third, 1).await;
    let dry = client.check(Submission::Jobs(vec![newer.clone()])).await.unwrap_err().message;
    let why = submit(&client, "newer", newer).await.unwrap_err().message;
    assert_eq!(dry, why);
    let expected = format!("can read `system_prompt` yet; upgrade or remove {third}");
    assert!(why.contains(&expected), "{why}");
    // From now on, each round plans the second trial before it places jobs.
    client.cancel(JobId(1)).await.unwrap();
    let mut agent = FakeAgent::of_version(rig, "new", "0.4.0").await;
    assert_eq!(submit(&client, "plain", plain).await.unwrap(), JobId(2));
    assert_eq!(agent.started().await.job, 2);
    assert_eq!(client.sweep("sweep").await.unwrap().trials.len(), 1);

    announce(&cluster, third, LEVEL).await;
    assert_eq!(agent.started().await.job, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stop_of_a_sweep_is_left_to_the_client_while_a_member_is_older() {
    let (cluster, third) = with_stopped_member().await;
    let rig = &cluster.members[0];
    let (client, plain) = (rig.client(), jobs(rig).await.0);
    let keys = "test_split_size: 0.5\nsweep: {max_concurrent: 1, parameters: {r: [2, 4]}}";
    client.start_sweep(&RequestId("sweep".into()), sweep(&plain, keys)).await.unwrap();
    until("the first trial", async || client.job(JobId(1)).await.ok()).await;

    announce(&cluster, third, 4).await;
    assert!(!stop_group(&client, GroupKind::Sweep, "sweep").await.unwrap().is_accepted);
    let trial = client.job(JobId(1)).await.unwrap();
    assert!(trial.stop.is_none() && !trial.phase.is_final(), "{trial:?}");

    announce(&cluster, third, LEVEL).await;
    assert!(stop_group(&client, GroupKind::Sweep, "sweep").await.unwrap().is_accepted);
    let ended = async || client.sweep("sweep").await.ok().filter(|it| it.phase.is_final());
    assert_eq!(until("the end of the sweep", ended).await.trials.len(), 1);
}

/// Returns whether a file at or below `path` contains `text`.
fn stores(path: &Path, text: &str) -> bool {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().any(|it| stores(&it.unwrap().path(), text));
    }
    String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_logs_pruning_by_loss_once_every_member_reads_it() {
    let (cluster, third) = with_stopped_member().await;
    let rig = &cluster.members[0];
    let (client, plain) = (rig.client(), jobs(rig).await.0);
    let keys = "test_split_size: 0.5\nscorers: [exact_match]\neval_max_new_tokens: 4\n\
                sweep: {strategy: asha, parameters: {r: [2, 4]}}";
    announce(&cluster, third, 3).await;
    client.start_sweep(&RequestId("default".into()), sweep(&plain, keys)).await.unwrap();
    let asked = sweep(&plain, &format!("{keys}\nsweep_prune_by_loss: true"));
    let why = client.start_sweep(&RequestId("asked".into()), asked).await.unwrap_err().message;
    assert!(why.contains("can read `sweep_prune_by_loss` yet"), "{why}");
    let grid = "test_split_size: 0.5\nsweep_grow: true\nsweep: {parameters: {r: [2, 4]}}";
    let refused = client.start_sweep(&RequestId("grows".into()), sweep(&plain, grid)).await;
    assert!(refused.unwrap_err().message.contains("can read `sweep_grow` yet"));
    // No view shows the recipe of a sweep. Both running members have written each committed entry.
    let log = rig.settings().data_dir.join("raft/sled");
    assert!(stores(&log, "eval_max_new_tokens") && !stores(&log, "sweep_prune_by_loss"));

    announce(&cluster, third, LEVEL).await;
    let later = SweepSpec { name: "later".into(), ..sweep(&plain, keys) };
    client.start_sweep(&RequestId("later".into()), later).await.unwrap();
    assert!(stores(&log, "sweep_prune_by_loss"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_logs_machines_hours_and_buses_once_every_member_reads_them() {
    let (cluster, third) = with_stopped_member().await;
    let rig = &cluster.members[cluster.leader().await];
    let (client, log) = (rig.client(), rig.settings().data_dir.join("raft/sled"));
    let join = async |name: &str, allocation: u64, length_ms: u32| {
        let site = serde_json::json!({
            "agent": name,
            "machine": format!("node-of-{name}"),
            "host_link": {"bus_bytes_per_second": 3_200_000_000_u64, "lockable_bytes": 1 << 30},
            "hours": {
                "periods": [{"begin_ms": 0, "length_ms": length_ms}],
                "offsets": [{"from_ms": 0, "ahead_ms": 0}],
            },
        });
        report_site(&client, &serde_json::from_value(site).unwrap()).await.unwrap();
        let (name, key, version) = (name.into(), "secret".into(), env!("CARGO_PKG_VERSION").into());
        let offer = Some(offer(GIB).into());
        let hello = v1::Hello { name, key, version, offer, ..v1::Hello::default() };
        FakeAgent::greet_in(Some(allocation), &client, hello).await.unwrap()
    };
    announce(&cluster, third, 3).await;
    let mut early = join("early", 1, 46_800_001).await;
    let _heartbeats = early.keep_alive(GIB);
    // The round that places this job has seen the hours.
    submit(&client, "plain", jobs(rig).await.0).await.unwrap();
    early.started().await;
    assert!(!stores(&log, "node-of-early") && !stores(&log, ":46800001"));

    announce(&cluster, third, 5).await;
    let _late = join("late", 2, 46_800_002).await;
    for text in ["node-of-late", ":46800001", ":46800002"] {
        until(text, async || stores(&log, text).then_some(())).await;
    }
    assert!(!stores(&log, "host_link"));

    announce(&cluster, third, LEVEL).await;
    let _last = join("last", 3, 46_800_003).await;
    let link = until("the bus", async || {
        let link = client.views().agents().await.unwrap()[0].extras.host_link;
        link.bus_bytes_per_second.zip(link.lockable_bytes)
    });
    assert_eq!(link.await, (3_200_000_000, GIB));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_outlasts_an_offer_and_a_report_that_a_member_cannot_read() {
    let (cluster, third) = with_stopped_member().await;
    let rig = &cluster.members[0];
    let (client, mut agent) = (rig.client(), FakeAgent::join(rig, "one", GIB).await);
    submit(&client, "plain", jobs(rig).await.0).await.unwrap();
    agent.started().await;
    let larger = ByteSize(2 * GIB.0);
    // Offers and reports have level 1, so the older member needs level 0.
    for (level, is_read, offered) in [(0, false, GIB), (LEVEL, true, larger)] {
        announce(&cluster, third, level).await;
        let heartbeat = v1::Heartbeat { offer: Some(offer(larger).into()), ..Default::default() };
        agent.say(Message::Heartbeat(heartbeat)).await;
        let ack = agent.report(1, 1, started(30)).await;
        let names_member = ack.reason.contains(&format!("upgrade or remove {third}"));
        assert_eq!((ack.accepted, names_member), (is_read, !is_read), "{ack:?}");
        assert_eq!(client.agents().await.unwrap()[0].offer.gpu.vram_bytes_total, offered);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_joins_beside_an_old_member_and_names_its_machine_after_the_upgrade() {
    let (cluster, third) = with_stopped_member().await;
    let (rig, mut offer) = (&cluster.members[0], Offer { host_id: Some(7), ..offer(GIB) });
    offer.allowed_rewards.python = true;
    announce(&cluster, third, 1).await;
    let (client, mut agent) = (rig.client(), FakeAgent::offering(rig, offer.clone()).await);
    submit(&client, "plain", jobs(rig).await.0).await.unwrap();
    agent.started().await;
    for (level, host_id) in [(1, None), (LEVEL, Some(7))] {
        announce(&cluster, third, level).await;
        // The rest of the offer must arrive at both levels.
        let host_memory_bytes = Some(ByteSize(u64::from(level) * GIB.0));
        let offer = Some(Offer { host_memory_bytes, ..offer.clone() }.into());
        agent.say(Message::Heartbeat(v1::Heartbeat { offer, ..Default::default() })).await;
        let logged = until("the new offer", async || {
            let logged = client.agents().await.ok()?.pop()?.offer;
            (logged.host_memory_bytes == host_memory_bytes).then_some(logged)
        });
        let logged = logged.await;
        assert_eq!((logged.host_id, logged.allowed_rewards.python), (host_id, level > 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_need_new_members_but_no_new_agent() {
    let (cluster, third) = with_stopped_member().await;
    let rig = &cluster.members[0];
    let (client, submission) = (rig.client(), Submission::Jobs(vec![jobs(rig).await.0]));
    let annotations = vec![Annotation::new(["a".into()], String::new())];
    let (tagged, request) =
        (AnnotatedSubmission { submission, annotations }, RequestId("r".into()));
    let first = client.submit_annotated(&request, tagged.clone()).await.unwrap();
    assert_eq!(client.submit_annotated(&request, tagged.clone()).await.unwrap(), first);
    assert_eq!(FakeAgent::of_version(rig, "old", "0.1.0").await.started().await.job, 1);
    announce(&cluster, third, 1).await;
    let change = client.annotate(JobId(1), AnnotationChange::default()).await.unwrap_err();
    for why in [client.check(tagged).await.unwrap_err().message, change.message] {
        assert!(why.contains("annotat") && why.contains("upgrade or remove"), "{why}");
    }
}
