//! Joins, removals, lost databases and lost majorities.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fleetune_coordinator::{Join, RecoverOptions, Settings, recover};
use fleetune_proto::tls::{Credentials, Proof};
use fleetune_proto::{Client, ErrorCode, v1};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{JobId, Role};
use tempfile::TempDir;

use super::{Cluster, until};
use crate::rig::{Rig, spec, submit};

async fn add_job(rig: &Rig, name: &str) -> JobId {
    let (client, inputs) = (rig.client(), TempDir::new().unwrap());
    submit(&client, name, spec(&client, inputs.path(), name).await).await.unwrap()
}

async fn job_count(rig: &Rig) -> usize {
    rig.client().jobs(JobFilter::default()).await.unwrap().jobs.len()
}

async fn refusal(folder: TempDir, settings: Settings) -> (TempDir, String) {
    Rig::try_start(folder, settings).await.err().expect("it has started")
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_secured_fleet_grows_to_three_and_outlives_its_founder() {
    let first = Rig::start_secured().await;
    // More entries than a snapshot and its tail hold.
    for job in 0..35 {
        add_job(&first, &format!("job-{job}")).await;
    }
    let founder_login = first.login().unwrap();
    let ann = first.client().create_user(&"ann".parse().unwrap(), Role::Viewer).await.unwrap();
    let mut cluster = Cluster::around(first, 3).await;
    assert_eq!(add_job(&cluster.members[2], "through a follower").await, JobId(36));

    // The leader hands over before it is removed, and ends when the others refuse it.
    let founder = cluster.id(0).await;
    cluster.members[1].client().remove_member(founder).await.unwrap();
    assert!(cluster.members.remove(0).failure().await.contains("was removed"));
    cluster.settled(2).await;
    for rig in &cluster.members {
        assert_eq!(job_count(rig).await, 36);
        let address = rig.login().unwrap().address;
        let as_ann = Client::connect_with(&address, ann.clone().into()).unwrap();
        assert_eq!(as_ann.who_am_i().await.unwrap().1, Role::Viewer);
        assert_eq!(as_ann.remove_member(founder).await.unwrap_err().code, ErrorCode::Denied);
        let former = Client::connect_with(&address, founder_login.credentials()).unwrap();
        until("the founder's admin is revoked", async || former.who_am_i().await.err()).await;
    }
    // The fleet's authority lives on: a new member is admitted.
    let folder = TempDir::new().unwrap();
    let settings = cluster.join_settings(&folder).await;
    cluster.members.push(Rig::start_in(folder, settings).await);
    cluster.settled(3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_join_needs_its_own_token_and_a_folder_without_another_fleet() {
    let cluster = Cluster::around(Rig::start_secured().await, 2).await;
    let (first, second) = (&cluster.members[0], &cluster.members[1]);
    let agent = first.client().create_join_token(1, None).await.unwrap().0;
    let mut unknown = second.settings().join.unwrap().token.unwrap();
    let used = unknown.clone();
    unknown.secret = agent.secret.clone();
    let tokens = [
        (None, "without a token"),
        (Some(agent), "for a user or an agent"),
        (Some(unknown), "is unknown"),
        (Some(used), "was already used"),
    ];
    for (token, expected) in tokens {
        let folder = TempDir::new().unwrap();
        let mut settings = cluster.join_settings(&folder).await;
        settings.join.as_mut().unwrap().token = token;
        let (_, error) = refusal(folder, settings).await;
        assert!(error.contains(expected), "{error}");
    }

    let other = Rig::start().await;
    add_job(&other, "of another fleet").await;
    let (folder, _) = other.stop().await;
    let settings = cluster.join_settings(&folder).await;
    let (folder, error) = refusal(folder, settings.clone()).await;
    assert!(error.contains("a fleet of its own"), "{error}");
    fs::remove_dir_all(folder.path().join("raft")).unwrap();
    let (_, error) = refusal(folder, settings).await;
    assert!(error.contains("files of another fleet"), "{error}");
    cluster.settled(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_send_raft_messages_or_vouch_for_clients() {
    let cluster = Cluster::around(Rig::start_secured().await, 2).await;
    let (view, login) = (cluster.settled(2).await, cluster.members[0].login().unwrap());
    let (leader, follower) = (cluster.id(0).await, cluster.id(1).await);
    let admin = cluster.members[0].client();
    let token = admin.create_join_token(1, None).await.unwrap().0;
    let agent = admin.enroll(&"desk".parse().unwrap(), &"k".repeat(32), Some(&token.secret)).await;
    let agent = agent.map(|it| Proof::Certificate { chain: it.chain, key: it.key }).unwrap();
    for proof in [Proof::None, agent] {
        let credentials = Credentials { authority: login.token.authority, proof };
        let channel = Client::connect_with(&login.address, credentials).unwrap().channel();
        let claims = [
            ("fleetune-member", follower.to_string()),
            ("fleetune-receiver", format!("{} {leader}", view.cluster)),
            ("fleetune-forwarded", r#"{"certificate":["other",null]}"#.into()),
        ];
        let garbage = tokio_stream::once(v1::RaftMessage { encoded: vec![0xff; 99] });
        let mut request = fleetune_proto::protocol::numbered(garbage);
        for (name, value) in claims {
            request.metadata_mut().insert(name, value.parse().unwrap());
        }
        let refused = v1::peers_client::PeersClient::new(channel).link(request).await.unwrap_err();
        let expected = [tonic::Code::Unauthenticated, tonic::Code::PermissionDenied];
        assert!(expected.contains(&refused.code()), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn members_restart_one_at_a_time_also_at_new_addresses() {
    let mut cluster = Cluster::start(3).await;
    let third = cluster.id(2).await;
    cluster.members[1].client().transfer_leadership(third).await.unwrap();
    assert_eq!(cluster.leader().await, 2);
    for round in 1..=3 {
        let (folder, settings) = cluster.stop(0).await;
        assert_eq!(add_job(&cluster.members[0], &format!("job-{round}")).await, JobId(round));
        let settings = Settings { listen: "127.0.0.1:0".parse().unwrap(), ..settings };
        cluster.members.push(Rig::start_in(folder, settings).await);
        let port = format!(":{}", cluster.members[2].address.port());
        until("the new address", async || {
            cluster.settled(3).await.members.into_iter().find(|it| it.address.ends_with(&port))
        })
        .await;
    }
    assert_eq!(cluster.id(2).await, third);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn members_that_have_all_moved_find_each_other_by_join() {
    let mut cluster = Cluster::around(Rig::start_secured().await, 3).await;
    add_job(&cluster.members[0], "before").await;
    cluster.settled(3).await;
    let stopped = [cluster.stop(2).await, cluster.stop(1).await, cluster.stop(0).await];
    let addresses = [(); 3].map(|()| fleetune_test_support::reserved_address());
    // At a new port, a member is ready only after a leader has recorded its admin.
    let mut starts = tokio::task::JoinSet::new();
    for ((folder, mut settings), address) in stopped.into_iter().zip(&addresses) {
        settings.listen.set_port(address.rsplit_once(':').unwrap().1.parse().unwrap());
        settings.advertise = Some(address.clone());
        settings.join = Some(Join { address: addresses.join(","), token: None });
        starts.spawn(Rig::start_in(folder, settings));
    }
    let started = tokio::time::timeout(std::time::Duration::from_secs(60), starts.join_all());
    cluster.members = started.await.expect("a leader");
    until("the new addresses", async || {
        let members = cluster.settled(3).await.members;
        addresses.iter().all(|new| members.iter().any(|it| it.address.ends_with(new))).then_some(())
    })
    .await;
    assert_eq!(add_job(&cluster.members[0], "after").await, JobId(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_another_history_ends_is_named_and_keeps_its_jobs() {
    let mut cluster = Cluster::start(3).await;
    let (keeper, copied) = (cluster.id(0).await, TempDir::new().unwrap());
    let (folder, settings) = cluster.stop(1).await;
    copy(&folder.path().join("."), copied.path());
    cluster.members.push(Rig::start_in(folder, settings).await);
    cluster.settled(3).await;
    let behind = cluster.stop(1).await;
    for job in 0..3 {
        add_job(&cluster.members[0], &format!("lost-{job}")).await;
    }
    let ((_, settings), (kept, of_keeper)) = (cluster.stop(1).await, cluster.stop(0).await);
    let settings = Settings { data_dir: copied.path().into(), ..settings };
    cluster.members.push(Rig::start_in(copied, settings).await);
    cluster.members.push(Rig::start_in(behind.0, behind.1).await);
    assert_eq!(add_job(&cluster.members[0], "later").await, JobId(1));

    let hang = tokio::time::sleep(std::time::Duration::from_secs(60));
    let error = fleetune_coordinator::serve(of_keeper, drop, hang).await.unwrap_err();
    assert!(error.is_fork() && error.to_string().contains("Keep this data folder"), "{error}");
    let view = cluster.members[0].client().members().await.unwrap();
    let problem = view.members.into_iter().find(|it| it.id == keeper).unwrap().problem.unwrap();
    assert!(problem.contains("contradicts"), "{problem}");
    assert_eq!(recover(kept.path(), &RecoverOptions::default()).unwrap().jobs, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_damaged_database_is_refused_and_joins_under_a_new_id() {
    let mut cluster = Cluster::start(3).await;
    add_job(&cluster.members[0], "before").await;
    let old = cluster.id(2).await;
    let (folder, settings) = cluster.stop(2).await;
    let database = folder.path().join("raft");
    fs::File::options().write(true).open(database.join("sled/db")).unwrap().set_len(99).unwrap();
    let (folder, error) = refusal(folder, settings.clone()).await;
    assert!(error.contains("is damaged") && error.contains("--join"), "{error}");

    fs::rename(&database, database.with_extension("damaged")).unwrap();
    let (folder, error) = refusal(folder, Settings { join: None, ..settings.clone() }).await;
    assert!(error.contains("the fleet has other coordinators"), "{error}");
    cluster.members.push(Rig::start_in(folder, settings).await);
    cluster.settled(3).await;
    let new = cluster.id(2).await;
    assert_ne!(new, old);
    cluster.members[2].client().transfer_leadership(new).await.unwrap();
    assert_eq!(job_count(&cluster.members[2]).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_wiped_member_gets_a_new_id_and_an_old_copy_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let old = cluster.id(2).await;
    let (folder, settings) = cluster.stop(2).await;
    let backup = TempDir::new().unwrap();
    copy(&folder.path().join("."), backup.path());
    cluster.members.push(Rig::start_in(folder, settings).await);
    add_job(&cluster.members[0], "after the copy").await;
    cluster.settled(3).await;

    // The leader knows that the member had more.
    let (_, settings) = cluster.stop(2).await;
    let restored = Settings { data_dir: backup.path().into(), ..settings.clone() };
    let error = Rig::start_in(backup, restored).await.failure().await;
    assert!(error.contains("older copy") && error.contains("--join"), "{error}");

    let folder = TempDir::new().unwrap();
    let wiped = Settings { data_dir: folder.path().into(), ..settings };
    cluster.members.push(Rig::start_in(folder, wiped).await);
    assert!(cluster.settled(3).await.members.iter().all(|member| member.id != old));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_snapshot_continues_where_it_was_cut_and_a_damaged_one_is_written_again() {
    let mut cluster = Cluster::start(3).await;
    let snapshots = cluster.members[0].folder.path().join("raft/snapshots");
    for (round, has_first_half) in [true, false].into_iter().enumerate() {
        let (folder, settings) = cluster.stop(2).await;
        for job in 0..45 {
            add_job(&cluster.members[0], &format!("{round}-{job}")).await;
        }
        // Without further entries, the leader ends up with one file that is not due for renewal.
        let mut stable = (None, 0);
        let path = until("one snapshot", async || {
            let files: Vec<_> =
                fs::read_dir(&snapshots).unwrap().map(|it| it.unwrap().path()).collect();
            let only =
                files.first().filter(|it| files.len() == 1 && !it.ends_with("writing")).cloned();
            stable = (only.clone(), if only == stable.0 { stable.1 + 1 } else { 0 });
            only.filter(|_| stable.1 > 20)
        })
        .await;
        let whole = fs::read(&path).unwrap();
        let own = folder.path().join("raft/snapshots");
        if has_first_half {
            let checksum = blake3::Hash::from_slice(&whole[whole.len() - 32..]).unwrap();
            fs::write(own.join(format!("incoming-{checksum}")), &whole[..whole.len() / 2]).unwrap();
        }
        // Only a transfer that begins at the start reads the damage.
        let damaged = [b"?", &whole[1..]].concat();
        fs::write(&path, &damaged).unwrap();
        cluster.members.push(Rig::start_in(folder, settings).await);
        cluster.settled(3).await;
        assert_eq!(fs::read(&path).ok() == Some(damaged), has_first_half);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn one_survivor_recovers_the_fleet_and_refuses_the_old_members() {
    let mut cluster = Cluster::start(3).await;
    add_job(&cluster.members[0], "before").await;
    cluster.settled(3).await;
    let (old_folder, old_settings) = cluster.stop(1).await;
    let running = cluster.id(1).await;
    let refused = cluster.members[0].client().remove_member(running).await.unwrap_err();
    assert!(refused.message.contains("no majority"), "{refused}");
    cluster.stop(0).await;
    until("no majority", async || {
        let view = cluster.members[0].client().members().await.ok()?;
        let knows_no_lag = view.members.iter().all(|member| member.lag.is_none());
        (view.failures_tolerated().is_none() && knows_no_lag).then_some(())
    })
    .await;
    let replies = ["v1/models", "api/models", "api/jobs"].map(|path| {
        let url = format!("http://{}/{path}", cluster.members[0].address);
        tokio::spawn(reqwest::get(url))
    });
    for reply in replies {
        assert_eq!(reply.await.unwrap().unwrap().status(), 503);
    }
    let error = recover(cluster.members[0].folder.path(), &RecoverOptions::default())
        .unwrap_err()
        .to_string();
    assert!(error.contains("stop it first"), "{error}");

    let (folder, settings) = cluster.stop(0).await;
    let report = recover(folder.path(), &RecoverOptions::default()).unwrap();
    assert_eq!((report.jobs, report.removed.len()), (1, 2));
    let survivor = Rig::start_in(folder, settings).await;
    assert!(add_job(&survivor, "after").await > JobId(1001));
    assert!(Rig::start_in(old_folder, old_settings).await.failure().await.contains("was removed"));
    Cluster::around(survivor, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_the_page_and_its_streams_end_with_the_leader() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let cluster = Cluster::start(2).await;
    add_job(&cluster.members[0], "listed").await;
    let address = cluster.members[1].address;
    let open = async |path: &str, host: &str| {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    };
    for (host, expected) in [("localhost", r#""name":"listed""#), ("evil.example", "401")] {
        let mut reply = String::new();
        open("/api/jobs", host).await.read_to_string(&mut reply).await.unwrap();
        assert!(reply.contains(expected), "{reply}");
    }
    let mut events = open("/events/fleet", "localhost").await;
    events.read_exact(&mut [0; 12]).await.unwrap();
    cluster.members[0].client().transfer_leadership(cluster.id(1).await).await.unwrap();
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(30), events.read_to_end(&mut rest));
    assert!(ended.await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_was_never_reached_corrects_its_address() {
    let mut cluster = Cluster::around(Rig::start_secured().await, 1).await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let folder = TempDir::new().unwrap();
    let settings = cluster.join_settings(&folder).await;
    let advertise = Some(silent.local_addr().unwrap().to_string());
    let wrong = Settings { advertise, ..settings.clone() };
    let listed = until("a learner", async || {
        let view = cluster.members[0].client().members().await.ok()?;
        view.members.into_iter().find(|member| !member.reachable)
    });
    let mut learner = None;
    let stop = async { learner = Some(listed.await.id) };
    fleetune_coordinator::serve(wrong, |_| panic!("no leader reaches it"), stop).await.unwrap();
    cluster.members.push(Rig::start_in(folder, settings).await);
    cluster.settled(2).await;
    assert_eq!(Some(cluster.id(1).await), learner);
}

#[tokio::test]
async fn a_coordinator_does_not_join_itself() {
    let (_, settings) = Rig::start().await.stop().await;
    let folder = TempDir::new().unwrap();
    let join = Some(Join { address: settings.listen.to_string(), token: None });
    let settings = Settings { data_dir: folder.path().into(), join, ..settings };
    assert!(refusal(folder, settings).await.1.contains("own address"));
}
