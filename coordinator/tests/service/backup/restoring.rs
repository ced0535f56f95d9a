//! Restoring a backup: a secured fleet, damage, and an interruption.

use std::collections::BTreeSet;
use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

use fleetune_coordinator::{
    BackupError, RestoreOptions, Settings, back_up, restore, verify_backup,
};
use fleetune_proto::Client;
use fleetune_proto::tls::{Credentials, Proof};
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::{ArtifactKind, BlobHash, JobId, Role};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    assert_served, blob_path, flip_last_byte, names_in, start_restored, submit_with, take,
    try_restore,
};
use crate::agent::{FakeAgent, checkpoint, offer, started};
use crate::cluster::Cluster;
use crate::rig::{GIB, Rig, artifact, hashes_below};

const AGENT_KEY: &str = "00000000-0000-4000-8000-000000000001";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_restored_fleet_keeps_its_access_continues_its_jobs_and_can_be_joined() {
    let (rig, backup) = (Rig::start_secured().await, TempDir::new().unwrap());
    let (admin, name) = (rig.client(), "gpu".parse().unwrap());
    let viewer = admin.create_user(&"vic".parse().unwrap(), Role::Viewer).await.unwrap();
    let (token, _) = admin.create_join_token(1, None).await.unwrap();
    let connect = |rig: &Rig, proof| {
        let credentials = Credentials { authority: token.authority, proof };
        Client::connect_with(&rig.login().unwrap().address, credentials).unwrap()
    };
    let stranger = connect(&rig, Proof::None);
    let issued = stranger.enroll(&name, AGENT_KEY, Some(&token.secret)).await.unwrap();
    let certificate = Proof::Certificate { chain: issued.chain, key: issued.key };
    let join = async |rig: &Rig| {
        let client = connect(rig, certificate.clone());
        FakeAgent::join_by(&client, "gpu", (AGENT_KEY, 0), offer(GIB), &[]).await.unwrap()
    };
    let (running, _) = submit_with(&rig, "running", "rows").await;
    let mut agent = join(&rig).await;
    agent.started().await;
    agent.log(running.0, 1, "before the backup").await;
    agent.step(running.0, 1, 5, 0.5).await;
    let saved = artifact(&admin, rig.folder.path(), ArtifactKind::Checkpoint, 5).await;
    agent.report(running.0, 1, started(30)).await;
    assert!(agent.report(running.0, 1, checkpoint(saved.clone())).await.accepted);
    admin.drain(&name, true).await.unwrap();
    let (waiting, _) = submit_with(&rig, "waiting", "other rows").await;
    take(&rig, backup.path()).await;
    let (_, settings) = rig.stop().await;

    let rig = start_restored(backup.path(), &settings).await;
    let (admin, viewer) = (rig.client(), connect(&rig, Proof::Secret(viewer.secret)));
    assert_eq!(viewer.agents().await.unwrap().len(), 1);
    let line = admin.logs(running, false).next().await.unwrap().unwrap();
    assert_eq!(line.text, "before the backup");
    assert_eq!(admin.metrics(running).await.unwrap().len(), 1);
    let audit = rig.folder.path().join("audit");
    let audit = fs::read_to_string(audit.join(names_in(&audit).first().unwrap())).unwrap();
    assert!(audit.contains(r#""action":"create user""#), "{audit}");

    let mut agent = join(&rig).await;
    admin.drain(&name, false).await.unwrap();
    let mut starts = [agent.started().await, agent.started().await];
    starts.sort_by_key(|start| start.job);
    let starts = starts.map(|start| (JobId(start.job), start.checkpoint));
    assert_eq!(starts, [(running, Some(saved.clone().into())), (waiting, None)]);
    assert!(submit_with(&rig, "new", "rows").await.0 >= JobId(waiting.0 + 1001));
    let cluster = Cluster::around(rig, 2).await;
    assert_served(&cluster.members[1], &saved.files[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_damaged_or_missing_file_is_named_and_nothing_is_restored() {
    let (rig, backup, to) =
        (Rig::start_secured().await, TempDir::new().unwrap(), TempDir::new().unwrap());
    let (backup, to) = (backup.path(), to.path());
    let (job, input) = submit_with(&rig, "job", "rows").await;
    take(&rig, backup).await;
    let files = fleetune_blobs::BlobFolder::new(backup.join("blobs")).files().unwrap();
    // The index, the state, two files of the authority, the audit log and the input.
    assert_eq!(files.len(), 6);
    assert!(verify_backup(backup, |_, _| {}).unwrap().missing.files.is_empty());
    for path in files {
        let whole = fs::read(&path).unwrap();
        for damage in [flip_last_byte, |path: &std::path::Path| fs::remove_file(path).unwrap()] {
            damage(&path);
            let Err(BackupError::Damaged(why)) = try_restore(backup, to) else {
                panic!("{path:?}")
            };
            assert!(why.contains(path.to_str().unwrap()), "{why}");
            let verified = verify_backup(backup, |_, _| {});
            let why = verified.map_or_else(|error| error.to_string(), |it| it.missing.to_string());
            assert!(why.contains(path.to_str().unwrap()), "{why}");
            let is_content = |name: &String| !["lock", "unfinished-restore"].contains(&&**name);
            assert!(!names_in(to).iter().any(is_content), "{:?}", names_in(to));
        }
        fs::write(path, whole).unwrap();
    }

    flip_last_byte(&blob_path(backup, input.blob));
    let options = RestoreOptions { skip_damaged: true, next_job: None };
    assert_eq!(
        restore(backup, to, options, |_, _| {}).unwrap().missing.jobs,
        BTreeSet::from([job])
    );
    assert!(!blob_path(to, input.blob).exists());
    assert!(try_restore(backup, to).unwrap_err().to_string().contains("not empty"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_restore_does_not_start_and_can_be_repeated() {
    let (rig, backup, to) = (Rig::start().await, TempDir::new().unwrap(), TempDir::new().unwrap());
    let (backup, data_dir) = (backup.path(), to.path().to_owned());
    let (job, input) = submit_with(&rig, "job", "rows").await;
    take(&rig, backup).await;
    let die = |_, _| panic!("the process is killed");
    catch_unwind(|| restore(backup, &data_dir, RestoreOptions::default(), die)).unwrap_err();
    let settings = Settings { data_dir, listen: ([127, 0, 0, 1], 0).into(), ..rig.settings() };
    let Err((to, why)) = Rig::try_start(to, settings.clone()).await else { panic!("it starts") };
    assert!(why.contains("a restore has not finished"), "{why}");

    let with_next = |next| {
        let options = RestoreOptions { next_job: Some(next), skip_damaged: false };
        restore(backup, to.path(), options, |_, _| {})
    };
    assert!(with_next(job).unwrap_err().to_string().contains("higher --next-job"));
    with_next(JobId(7)).unwrap();
    let restored = Rig::start_in(to, settings).await;
    assert_served(&restored, &input).await;
    assert_eq!(submit_with(&restored, "new", "rows").await.0, JobId(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_coordinator_starts_in_a_backup_or_after_a_failed_restore() {
    let (rig, backup, to) = (Rig::start().await, TempDir::new().unwrap(), TempDir::new().unwrap());
    let (_, input) = submit_with(&rig, "job", "rows").await;
    take(&rig, backup.path()).await;
    let refusal = async |folder: TempDir| {
        let (data_dir, listen) = (folder.path().into(), ([127, 0, 0, 1], 0).into());
        let settings = Settings { data_dir, listen, ..rig.settings() };
        Rig::try_start(folder, settings).await.err().expect("it starts")
    };
    let before = names_in(backup.path());
    let (backup, why) = refusal(backup).await;
    assert!(why.contains("this is a backup") && why.contains("restore"), "{why}");
    assert_eq!(names_in(backup.path()), before);

    flip_last_byte(&blob_path(backup.path(), input.blob));
    try_restore(backup.path(), to.path()).unwrap_err();
    let (_, why) = refusal(to).await;
    assert!(why.contains("a restore has not finished"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_newer_number_is_neither_restored_nor_replaced() {
    let (rig, [backup, target]) = (Rig::start().await, [(); 2].map(|()| TempDir::new().unwrap()));
    take(&rig, backup.path()).await;
    let json_in = |path: &Path| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap();
    let manifest_path = backup.path().join("backup.json");
    let mut manifest = json_in(&manifest_path);
    let hash = serde_json::from_value(manifest["index"].clone()).unwrap();
    let mut index = json_in(&blob_path(backup.path(), hash));
    index["level"] = json!(PROTOCOL + 1);
    index["files"] = json!("a form that this version cannot read");
    let hash = BlobHash(*blake3::hash(index.to_string().as_bytes()).as_bytes());
    let index_path = blob_path(backup.path(), hash);
    fs::create_dir_all(index_path.parent().unwrap()).unwrap();
    fs::write(&index_path, index.to_string()).unwrap();
    manifest["index"] = json!(hash);
    fs::write(&manifest_path, manifest.to_string()).unwrap();

    let before = hashes_below(backup.path());
    let restored = try_restore(backup.path(), target.path()).unwrap_err();
    let replaced = back_up(&rig.client(), backup.path(), false, |_| {}).await.unwrap_err();
    for error in [restored, replaced] {
        assert!(error.to_string().contains("a newer version of Fleetune"), "{error}");
    }
    assert_eq!(hashes_below(backup.path()), before);
    assert!(names_in(target.path()).is_empty());
}
