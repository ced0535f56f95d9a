//! Restore of a backup into an empty data folder, as a new cluster with one member.

use std::fs::{self, File};
use std::path::Path;

use fleetune_shared::{ByteSize, JobId};

use super::error::Fault;
use super::folder::{ISOLATED, RESTORING, begin_history, found_with, lock};
use crate::backup::{Backup, BackupError, MissingFiles, has_only, make_private, sync_paths};
use crate::local_admin::has_local_admin;
use crate::missing::found;
use crate::raft::storage::{DATABASE, Database, Disk, DiskSpace};

/// Choices for a restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    /// Number of the next job. By default, those that the fleet or an earlier restore may have
    /// given are left out.
    pub next_job: Option<JobId>,
    /// Whether damaged blobs and journals are left out. Otherwise, they are an error.
    pub skip_damaged: bool,
}

/// Outcome of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreReport {
    /// Time of the fleet's state.
    pub taken_ms: u64,
    pub jobs: usize,
    pub next_job: JobId,
    /// Whether the fleet has tokens and certificates, which need a coordinator with TLS.
    pub is_secured: bool,
    /// Files that the fleet had lost, or that were skipped.
    pub missing: MissingFiles,
}

/// Creates the data folder `folder` from the backup in `backup`. `on_progress` gets the written and
/// the total bytes.
///
/// # Errors
/// The backup is incomplete, damaged or of a newer version, or `folder` is not empty or too small.
/// No coordinator starts with a part of the backup, even if the process is killed.
pub fn restore(
    backup: &Path,
    folder: &Path,
    options: RestoreOptions,
    on_progress: impl FnMut(u64, u64),
) -> Result<RestoreReport, BackupError> {
    create(backup, folder, options, Purpose::Replacement, on_progress)
}

/// Restores a copy that can run beside its fleet. It has no certificate authority, so that no token
/// of the fleet reaches it. It takes no agents or members, sends no notifications, and keeps
/// expired results.
///
/// # Errors
/// As [`restore`].
pub fn restore_isolated(
    backup: &Path,
    folder: &Path,
    options: RestoreOptions,
    on_progress: impl FnMut(u64, u64),
) -> Result<RestoreReport, BackupError> {
    create(backup, folder, options, Purpose::IsolatedCopy, on_progress)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Replacement,
    IsolatedCopy,
}

fn create(
    source: &Path,
    folder: &Path,
    options: RestoreOptions,
    purpose: Purpose,
    mut on_progress: impl FnMut(u64, u64),
) -> Result<RestoreReport, BackupError> {
    require_empty(folder)?;
    let mut backup = Backup::open(source)?;
    let is_secured = backup.has_authority() && has_local_admin(&backup.fleet.state);
    if purpose == Purpose::IsolatedCopy {
        backup.omit_authority();
    }
    let used = if options.next_job.is_none() { backup.restored_before()? } else { None };
    let next_job = begin_history(&mut backup.fleet.state, options.next_job, used, None);
    let next_job = next_job.map_err(|why| BackupError::refused(source, why))?;
    backup.fleet.state.restart_ages();

    make_private(folder)?;
    let _lock = lock(folder).map_err(database_error)?;
    require_empty(folder)?;
    let marker = folder.join(RESTORING);
    File::create(&marker).map_err(BackupError::io("create", &marker))?;
    sync_paths(&[folder.to_owned()])?;
    let total = backup.bytes();
    let mut fill = || {
        clear(folder)?;
        if let DiskSpace::Short { bytes_free } = Disk::under(folder).space(total) {
            let (needed, free) = (ByteSize(total), ByteSize(bytes_free));
            let why = format!(
                "the backup has {needed}, and the disk only {free} free; free disk space first"
            );
            return Err(BackupError::refused(folder, why));
        }
        let missing = backup.unpack(folder, options.skip_damaged, |at| on_progress(at, total))?;
        let database = Database::open(&folder.join(DATABASE)).map_err(Fault::from);
        database.and_then(|empty| found_with(empty, &backup.fleet)).map_err(database_error)?;
        if purpose == Purpose::IsolatedCopy {
            File::create(folder.join(ISOLATED)).map_err(BackupError::io("write to", folder))?;
        } else if let Err(error) = backup.note_restore(next_job) {
            // A backup may be read-only.
            tracing::warn!(%error, "only the clock keeps a later restore from these job numbers");
        }
        Ok(missing)
    };
    // After an error the marker stays, so that no empty fleet starts in place of the restored one.
    let missing = fill().inspect_err(|_| {
        if let Err(error) = clear(folder) {
            tracing::warn!(%error, "a part of the backup stays until the next restore");
        }
    })?;
    sync_paths(&[folder.to_owned()])?;
    fs::remove_file(&marker).map_err(BackupError::io("remove", &marker))?;
    sync_paths(&[folder.to_owned()])?;
    let state = &backup.fleet.state;
    Ok(RestoreReport {
        taken_ms: backup.taken_ms(),
        jobs: state.jobs().count(),
        next_job,
        is_secured,
        missing,
    })
}

fn database_error(fault: Fault) -> BackupError {
    BackupError::Database(fault.to_string())
}

/// Returns an error unless a folder is missing, is empty, or has an unfinished restore.
fn require_empty(folder: &Path) -> Result<(), BackupError> {
    let is_unfinished = folder.join(RESTORING).try_exists();
    if is_unfinished.map_err(BackupError::io("read", folder))? || has_only(folder, &["lock"])? {
        return Ok(());
    }
    Err(BackupError::refused(folder, "the folder is not empty; give a new one as --data-dir"))
}

/// Removes all that a restore writes, but its marker.
fn clear(folder: &Path) -> Result<(), BackupError> {
    for name in Backup::unpacked_names().chain([DATABASE, ISOLATED].map(str::to_owned)) {
        let path = folder.join(name);
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        found(removed).map_err(BackupError::io("remove", &path))?;
    }
    Ok(())
}
