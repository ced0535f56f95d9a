//! Backups of a running fleet, and their restore.
//!
//! The tests have several threads, because a backup blocks its own.

mod histories;
mod restoring;
mod taking;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_coordinator::{
    BackupError, BackupReport, RestoreOptions, RestoreReport, Settings, back_up, restore,
};
use fleetune_shared::{ArtifactFile, BlobHash, JobId};
use tempfile::TempDir;

use crate::rig::{Rig, replace_inputs, spec, submit, upload};

const MIB: usize = 1 << 20;

pub(crate) async fn take(rig: &Rig, folder: &Path) -> BackupReport {
    back_up(&rig.client(), folder, false, |_| {}).await.unwrap()
}

fn try_restore(backup: &Path, to: &Path) -> Result<RestoreReport, BackupError> {
    restore(backup, to, RestoreOptions::default(), |_, _| {})
}

/// Restores a backup, and starts a coordinator with it that listens as `like` does.
pub(crate) async fn start_restored(backup: &Path, like: &Settings) -> Rig {
    let folder = TempDir::new().unwrap();
    assert!(try_restore(backup, folder.path()).unwrap().missing.files.is_empty());
    let (data_dir, listen) = (folder.path().into(), (like.listen.ip(), 0).into());
    Rig::start_in(folder, Settings { data_dir, listen, join: None, ..like.clone() }).await
}

/// Starts a coordinator that removes blobs as soon as no job needs them.
async fn start_without_retention() -> Rig {
    let (folder, settings) = Rig::start().await.stop().await;
    Rig::start_in(folder, Settings { blob_age_min: Duration::ZERO, ..settings }).await
}

/// Submits a job that has an input with this content.
async fn submit_with(rig: &Rig, request: &str, text: &str) -> (JobId, ArtifactFile) {
    let (client, folder) = (rig.client().for_upload(request), rig.folder.path());
    let mut job = spec(&rig.client(), folder, request).await;
    let input = upload(&client, folder, "rows.jsonl", text).await;
    replace_inputs(&mut job, &input);
    (submit(&client, request, job).await.unwrap(), input)
}

/// Returns the path of a blob in a backup or a data folder.
fn blob_path(folder: &Path, blob: BlobHash) -> PathBuf {
    fleetune_blobs::BlobFolder::new(folder.join("blobs")).path(blob)
}

fn flip_last_byte(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
}

fn names_in(folder: &Path) -> BTreeSet<String> {
    fs::read_dir(folder).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
}

/// Asserts that a coordinator serves a file with the right hash.
async fn assert_served(rig: &Rig, file: &ArtifactFile) {
    let to = TempDir::new().unwrap();
    rig.client().download(file.blob, file.bytes, &to.path().join("file"), |_, _| {}).await.unwrap();
}
