//! States that do not continue each other: recoveries, restores and old disk copies.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fleetune_coordinator::{
    RecoverOptions, RestoreOptions, Settings, back_up, restore_isolated, verify_backup,
};
use fleetune_proto::client::AddressBook;
use fleetune_proto::routes::messages::LastBackup;
use fleetune_proto::waiting::Notices;
use fleetune_proto::{Client, v1};
use fleetune_shared::JobId;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::{assert_served, names_in, submit_with, take, try_restore};
use crate::agent::{FakeAgent, offer};
use crate::cluster::Cluster;
use crate::rig::{GIB, Rig, upload};

fn copy_of(folder: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    let copied = Command::new("cp").arg("-aT").args([folder, copy.path()]).status();
    assert!(copied.unwrap().success());
    copy
}

async fn start_like(folder: TempDir, like: Settings) -> Rig {
    let data_dir = folder.path().into();
    Rig::start_in(folder, Settings { data_dir, ..like }).await
}

async fn refused_backup(rig: &Rig, folder: &Path) -> String {
    let before = verify_backup(folder, |_, _| {}).unwrap();
    let error = back_up(&rig.client(), folder, false, |_| {}).await.unwrap_err();
    assert_eq!(verify_backup(folder, |_, _| {}).unwrap(), before);
    error.to_string()
}

/// Returns why a former member cannot join with its files.
async fn refused_join(rig: Rig, folder: TempDir) -> String {
    fs::remove_dir_all(folder.path().join("raft")).unwrap();
    let cluster = Cluster { members: vec![rig] };
    let settings = cluster.join_settings(&folder).await;
    Rig::try_start(folder, settings).await.err().expect("it joins").1
}

/// Returns whether an agent is told of another history than that of its last session.
async fn is_other_history(rig: &Rig, last: v1::Welcome) -> bool {
    let v1::Welcome { point, cluster_hash, .. } = last;
    let (name, key, offer) = ("gpu".into(), "secret".into(), Some(offer(GIB).into()));
    let hello = v1::Hello { name, key, offer, point, cluster_hash, ..<_>::default() };
    FakeAgent::greet(&rig.client(), hello).await.unwrap().welcome.is_other_history
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_that_was_behind_overwrites_nothing_and_its_users_find_it() {
    let mut cluster = Cluster::start(3).await;
    let [home, older, newer] = [(); 3].map(|()| TempDir::new().unwrap());
    let given = cluster.members[0].address.to_string();
    let (sender, lines) = std::sync::mpsc::channel();
    let notices = Notices::lines(move |line| _ = sender.send(line.to_owned()));
    let user = || {
        Client::connect(&given)
            .unwrap()
            .telling(notices.clone())
            .remembering(AddressBook::in_folder(home.path()))
    };
    let (kept, _) = submit_with(&cluster.members[0], "kept", "rows").await;
    take(&cluster.members[0], older.path()).await;
    // The survivor has a file of which its log knows nothing.
    cluster.members[0].client().transfer_leadership(cluster.id(2).await).await.unwrap();
    let early = upload(&user(), home.path(), "early", "before its entry").await;
    user().job(kept).await.unwrap();
    let (survivor, settings) = cluster.stop(2).await;
    let (lost, _) = submit_with(&cluster.members[0], "lost", "other rows").await;
    take(&cluster.members[0], newer.path()).await;
    let session = FakeAgent::join(&cluster.members[0], "gpu", GIB).await.welcome;
    let (repaired, _) = cluster.stop(1).await;
    cluster.stop(0).await;

    let recover = |backup: &TempDir| {
        let options =
            RecoverOptions { backup: Some(backup.path().into()), ..RecoverOptions::default() };
        fleetune_coordinator::recover(survivor.path(), &options)
    };
    let why = recover(&newer).unwrap_err().to_string();
    assert!(why.contains(&format!("among them job {lost};")), "{why}");
    let next_job = recover(&older).unwrap().next_job;
    let rig = start_like(survivor, Settings { blob_age_min: Duration::ZERO, ..settings }).await;
    assert_eq!(user().job(kept).await.unwrap().name, "kept");
    assert!(lines.try_iter().any(|line| line.contains("may lack recent jobs")));
    assert_eq!(user().last_backup().await.unwrap(), LastBackup::Never);
    assert!(next_job > lost && submit_with(&rig, "new", "rows").await.0 == next_job);
    user().collect_garbage().await.unwrap();
    let aside = rig.folder.path().join("set-aside");
    assert!(aside.join(names_in(&aside).first().unwrap()).join(early.blob.to_string()).exists());
    assert!(is_other_history(&rig, session).await);
    assert!(refused_backup(&rig, newer.path()).await.contains("recovered"));
    assert!(refused_join(rig, repaired).await.contains("recovered"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_disk_copy_is_noticed_also_after_it_has_overtaken_the_lost_state() {
    let (rig, backup) = (Rig::start().await, TempDir::new().unwrap());
    submit_with(&rig, "kept", "rows").await;
    take(&rig, backup.path()).await;
    let (folder, settings) = rig.stop().await;
    let old = copy_of(folder.path());
    let rig = Rig::start_in(folder, settings).await;
    submit_with(&rig, "lost", "other rows").await;
    let session = FakeAgent::join(&rig, "gpu", GIB).await.welcome;
    let taken_ms = take(&rig, backup.path()).await.taken_ms;
    let rig = rig.restart().await;
    assert_eq!(rig.client().last_backup().await.unwrap(), LastBackup::At { taken_ms });
    assert!(!is_other_history(&rig, session).await);
    let (newer, settings) = rig.stop().await;

    let rig = start_like(old, settings).await;
    for request in 0..8 {
        submit_with(&rig, &request.to_string(), "rows").await;
    }
    assert!(is_other_history(&rig, session).await);
    let is_reported = async || {
        let health = rig.client().health().await.unwrap();
        health.problems().any(|(_, it)| it.message.contains("lost changes"))
    };
    assert!(is_reported().await);
    fs::remove_file(rig.folder.path().join("rolled-back")).unwrap();
    assert!(!is_reported().await);
    let (next, _) = submit_with(&rig, "next", "rows").await;
    assert!(next > JobId(1000));
    assert!(refused_backup(&rig, backup.path()).await.contains("has lost"));
    // Version 0.3.0 writes no point.
    let manifest = backup.path().join("backup.json");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().replace("point", "other")).unwrap();
    assert!(refused_backup(&rig, backup.path()).await.contains("has lost"));
    assert_eq!(submit_with(&rig, "last", "rows").await.0.0, next.0 + 1, "one gap is enough");
    // The clock does not explain these numbers, and the last one is damaged.
    for (last_job, expected) in
        [(9_000_000, 9_001_001), (9_000_000, 9_001_002), (u64::MAX, (1 << 40) + 1001)]
    {
        let point = Some(v1::HistoryPoint { last_job, ..<_>::default() });
        assert!(is_other_history(&rig, v1::Welcome { point, ..session }).await);
        assert_eq!(submit_with(&rig, &expected.to_string(), "rows").await.0, JobId(expected));
    }
    assert!(refused_join(rig, newer).await.contains("has lost"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_members_acknowledge_nothing_and_a_survivor_names_the_files_that_it_lacks() {
    let mut cluster = Cluster::start(3).await;
    let (job, _) = submit_with(&cluster.members[0], "job", "rows").await;
    let (third, second) = (cluster.stop(2).await, cluster.stop(1).await);
    let (survivor, settings) = cluster.stop(0).await;
    fs::remove_dir_all(survivor.path().join("blobs")).unwrap();
    let report =
        fleetune_coordinator::recover(survivor.path(), &RecoverOptions::default()).unwrap();
    assert_eq!(report.missing.jobs, [job].into());

    let rig = Rig::start_in(survivor, settings).await;
    let start = |(folder, like)| Box::pin(Rig::start_in(folder, Settings { join: None, ..like }));
    let (second, _third) = tokio::join!(start(second), start(third));
    let (client, before) = (second.client(), rig.client().job(job).await.unwrap().phase);
    // The client may find the survivor.
    let answer = timeout(Duration::from_secs(3), client.cancel(job)).await;
    let is_changed = rig.client().job(job).await.unwrap().phase != before;
    assert!(is_changed || !matches!(answer, Ok(Ok(_))));
    assert!(second.failure().await.contains("was removed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_restore_leaves_out_the_numbers_of_the_first() {
    let (rig, backup) = (Rig::start().await, TempDir::new().unwrap());
    take(&rig, backup.path()).await;
    let next =
        || try_restore(backup.path(), TempDir::new().unwrap().path()).map(|it| it.next_job.0);
    let first = next().unwrap();
    assert!(next().unwrap() > first + 1000);
    fs::write(backup.path().join("restored.json"), "?").unwrap();
    assert!(next().unwrap_err().to_string().contains("--next-job"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_copy_has_the_jobs_but_no_authority_agents_or_notifications() {
    let rig = Rig::start_secured().await;
    let [backup, folder] = [(); 2].map(|()| TempDir::new().unwrap());
    let (job, input) = submit_with(&rig, "job", "rows").await;
    take(&rig, backup.path()).await;
    let before = names_in(backup.path());
    restore_isolated(backup.path(), folder.path(), RestoreOptions::default(), |_, _| {}).unwrap();
    assert_eq!(names_in(backup.path()), before);
    assert!(!names_in(folder.path()).iter().any(|name| name.starts_with("authority")));

    let hook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let notify = vec![format!("http://{}/", hook.local_addr().unwrap()).parse().unwrap()];
    let listen = ([127, 0, 0, 1], 0).into();
    let copy = start_like(folder, Settings { listen, notify, ..rig.settings() }).await;
    assert_served(&copy, &input).await;
    let refused = FakeAgent::join_with(&copy, "gpu", "secret", GIB, &[]).await.err().unwrap();
    assert!(refused.message().contains("isolated copy"), "{refused}");
    copy.client().cancel(job).await.unwrap();
    timeout(Duration::from_millis(500), hook.accept()).await.expect_err("a notification");
}
