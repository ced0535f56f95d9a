//! Taking a backup: changes meanwhile, later runs, interruptions and lost blobs.

use std::collections::BTreeSet;
use std::fs;
use std::future::poll_fn;
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::task::Poll;

use fleetune_coordinator::{BackupProgress, back_up};
use fleetune_proto::Client;
use fleetune_proto::tls::{Credentials, Proof};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{ArtifactKind, JobSelection, Role};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::{
    MIB, assert_served, blob_path, flip_last_byte, names_in, start_restored,
    start_without_retention, submit_with, take, try_restore,
};
use crate::agent::{FakeAgent, checkpoint, started};
use crate::cluster::{Cluster, until};
use crate::rig::{GIB, Rig, artifact};

/// More than the buffers between a leader and a client that does not read.
const STALLING_BYTES: usize = 20 * MIB;

/// Returns an observer that holds the backup at its first bytes until `action` is done.
fn meanwhile(action: impl Future<Output = ()>) -> impl FnMut(BackupProgress) {
    let mut action = Some(Box::pin(action));
    move |_| {
        action.take().into_iter().for_each(|it| block_in_place(|| Handle::current().block_on(it)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_one_state_with_a_checkpoint_that_is_replaced_meanwhile() {
    let (rig, backup) = (start_without_retention().await, TempDir::new().unwrap());
    let (client, folder) = (rig.client(), rig.folder.path());
    let (job, _) = submit_with(&rig, "running", "rows").await;
    let mut agent = FakeAgent::join(&rig, "gpu", GIB).await;
    agent.started().await;
    let old = artifact(&client, folder, ArtifactKind::Checkpoint, 5).await;
    agent.report(job.0, 1, started(30)).await;
    assert!(agent.report(job.0, 1, checkpoint(old.clone())).await.accepted);
    // The leader sends this file before all blobs.
    fs::write(folder.join("notified"), "job 0\n".repeat(STALLING_BYTES / 6)).unwrap();

    let change = meanwhile(async {
        let new = artifact(&client, folder, ArtifactKind::Checkpoint, 10).await;
        assert!(agent.report(job.0, 1, checkpoint(new)).await.accepted);
        submit_with(&rig, "later", "other rows").await;
        client.collect_garbage().await.unwrap();
    });
    let report = back_up(&client, backup.path(), false, change).await.unwrap();
    assert_eq!((report.jobs, report.missing.files.len()), (1, 0));
    until("the release of the old checkpoint", async || {
        client.collect_garbage().await.unwrap();
        (!blob_path(folder, old.files[0].blob).exists()).then_some(())
    })
    .await;

    let restored = TempDir::new().unwrap();
    assert_eq!(try_restore(backup.path(), restored.path()).unwrap().jobs, 1);
    assert!(blob_path(restored.path(), old.files[0].blob).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_run_copies_only_changes_and_drops_what_was_removed() {
    let (rig, parent) = (Rig::start().await, TempDir::new().unwrap());
    let (client, backup) = (rig.client(), parent.path().join("nightly"));
    let (removed, old) = submit_with(&rig, "removed", "old rows").await;
    client.cancel(removed).await.unwrap();
    let (kept, model) = submit_with(&rig, "kept", &"m".repeat(MIB + 1)).await;
    let log = rig.folder.path().join(format!("jobs/{kept}.log.jsonl"));
    fs::create_dir_all(log.parent().unwrap()).unwrap();
    fs::write(&log, "\n".repeat(MIB)).unwrap();
    let first = take(&rig, &backup).await;
    assert_eq!(first.bytes_copied, first.bytes);
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o700);
    assert!(blob_path(&backup, old.blob).exists());

    let selection = JobSelection { jobs: [removed].into(), ..JobSelection::default() };
    client.remove_jobs(&selection, false).await.unwrap();
    let (_, new) = submit_with(&rig, "new", "").await;
    let second = take(&rig, &backup).await;
    assert!(second.bytes_copied.0 < 100_000 && second.bytes.0 > 2 * MIB as u64, "{second:?}");
    assert!(!blob_path(&backup, old.blob).exists() && blob_path(&backup, new.blob).exists());

    fs::write(&log, "\n".repeat(MIB + 7)).unwrap();
    flip_last_byte(&blob_path(&backup, model.blob));
    let third = back_up(&client, &backup, true, |_| {}).await.unwrap();
    assert_eq!(third.damaged, 1);
    // The backup keeps a log that the fleet has lost in part, and then in full.
    fs::write(&log, "\n").unwrap();
    take(&rig, &backup).await;
    fs::remove_file(&log).unwrap();
    take(&rig, &backup).await;
    let restored = start_restored(&backup, &rig.settings()).await;
    let copy = restored.folder.path().join(format!("jobs/{kept}.log.jsonl"));
    assert_eq!(fs::metadata(copy).unwrap().len(), MIB as u64 + 7);
    assert_served(&restored, &model).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_run_leaves_the_earlier_backup_and_is_continued() {
    let (rig, backup) = (Rig::start().await, TempDir::new().unwrap());
    let (client, backup) = (rig.client(), backup.path());
    // Unwinding ends the run at once. It can be dropped only where it waits, and it does not wait
    // before its commit if all parts have arrived.
    let interrupt = async |after: usize| {
        let observe = |progress| {
            if matches!(progress, BackupProgress::Copying { done, .. } if done > after as u64) {
                resume_unwind(Box::new(progress));
            }
        };
        let mut run = Box::pin(back_up(&client, backup, false, observe));
        let cause = poll_fn(|context| {
            match catch_unwind(AssertUnwindSafe(|| run.as_mut().poll(context))) {
                Ok(Poll::Pending) => Poll::Pending,
                Ok(Poll::Ready(outcome)) => panic!("{outcome:?}"),
                Err(cause) => Poll::Ready(cause),
            }
        });
        assert!(cause.await.is::<BackupProgress>());
    };
    let jobs_restored = || try_restore(backup, TempDir::new().unwrap().path()).map(|it| it.jobs);
    submit_with(&rig, "first", &"a".repeat(8 * MIB)).await;
    interrupt(0).await;
    assert!(jobs_restored().unwrap_err().to_string().contains("incomplete"));
    take(&rig, backup).await;

    let (_, model) = submit_with(&rig, "second", &"b".repeat(8 * MIB)).await;
    interrupt(MIB).await;
    assert_eq!(jobs_restored().unwrap(), 1);
    let continued = take(&rig, backup).await;
    assert!(continued.bytes_copied.0 < model.bytes.0, "{continued:?}");
    assert_eq!(jobs_restored().unwrap(), 2);
    assert_eq!(names_in(&backup.join("incoming")), BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_backup_through_a_follower_outlasts_its_leader() {
    let (mut cluster, backup) = (Cluster::start(3).await, TempDir::new().unwrap());
    let (_, input) = submit_with(&cluster.members[0], "job", "rows").await;
    let notified = cluster.members[0].folder.path().join("notified");
    // Followers copy whole lines only.
    fs::write(notified, "x".repeat(STALLING_BYTES)).unwrap();
    let (client, settings) = (cluster.members[2].client(), cluster.members[2].settings());
    let change = meanwhile(async {
        cluster.stop(0).await;
        cluster.leader().await;
        submit_with(&cluster.members[0], "later", "other rows").await;
    });
    assert_eq!(back_up(&client, backup.path(), false, change).await.unwrap().jobs, 2);

    let restored = start_restored(backup.path(), &settings).await;
    assert_eq!(restored.client().members().await.unwrap().members.len(), 1);
    assert_eq!(restored.client().jobs(JobFilter::default()).await.unwrap().jobs.len(), 2);
    assert_served(&restored, &input).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blob_that_the_fleet_has_lost_is_reported_unless_the_backup_has_it() {
    let (rig, backup) = (Rig::start().await, TempDir::new().unwrap());
    let (_, saved) = submit_with(&rig, "saved", "rows").await;
    take(&rig, backup.path()).await;
    let (job, lost) = submit_with(&rig, "lost", &"l".repeat(MIB + 1)).await;
    let (_, whole) = submit_with(&rig, "whole", "other rows").await;
    for file in [&saved, &lost] {
        flip_last_byte(&blob_path(rig.folder.path(), file.blob));
    }
    let missing = take(&rig, backup.path()).await.missing;
    assert_eq!((missing.files.len(), &missing.jobs), (1, &BTreeSet::from([job])));
    assert!(missing.files[0].contains(&lost.blob.short()), "{missing}");

    let restored = TempDir::new().unwrap();
    assert_eq!(try_restore(backup.path(), restored.path()).unwrap().missing.jobs, missing.jobs);
    let has = [saved, lost, whole].map(|file| blob_path(restored.path(), file.blob).exists());
    assert_eq!(has, [true, false, true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_another_fleet_with_other_content_or_in_use_is_refused() {
    let (rig, other, backup) = (Rig::start().await, Rig::start().await, TempDir::new().unwrap());
    let backup = backup.path();
    let refusal = async |rig: &Rig| {
        back_up(&rig.client(), backup, false, |_| {}).await.unwrap_err().to_string()
    };
    fs::write(backup.join("thesis.tex"), "").unwrap();
    assert!(refusal(&rig).await.contains("other content"));
    assert_eq!(names_in(backup).len(), 1);
    fs::remove_file(backup.join("thesis.tex")).unwrap();

    submit_with(&rig, "job", "rows").await;
    let second = meanwhile(async { assert!(refusal(&rig).await.contains("another backup")) });
    back_up(&rig.client(), backup, false, second).await.unwrap();
    assert!(refusal(&other).await.contains("another fleet"));
    assert_eq!(try_restore(backup, TempDir::new().unwrap().path()).unwrap().jobs, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_backup_writes_nothing() {
    let (rig, other) = (Rig::start_secured().await, Rig::start().await);
    let parent = TempDir::new().unwrap();
    let backup = parent.path().join("backup");
    let token = rig.client().create_user(&"vic".parse().unwrap(), Role::Viewer).await.unwrap();
    let login = rig.login().unwrap();
    let credentials =
        Credentials { authority: login.token.authority, proof: Proof::Secret(token.secret) };
    let viewer = Client::connect_with(&login.address, credentials).unwrap();
    let error = back_up(&viewer, &backup, false, |_| {}).await.unwrap_err();
    assert!(error.to_string().contains("back up"), "{error}");
    assert!(!backup.exists());

    // A copy of a backup may lack the lock file.
    take(&rig, &backup).await;
    fs::remove_file(backup.join("backup.lock")).unwrap();
    let before = names_in(&backup);
    let error = back_up(&other.client(), &backup, false, |_| {}).await.unwrap_err();
    assert!(error.to_string().contains("another fleet"), "{error}");
    assert_eq!(names_in(&backup), before);
}
