//! Restore of a backup into an empty data folder, as a new cluster with one member.

use std::fs::{self, File};
use std::path::Path;

use fleetune_scheduler::state::Command;
use fleetune_shared::{ByteSize, JobId};

use super::error::Fault;
use super::folder::{RESTORING, found_with, lock};
use crate::backup::{Backup, BackupError, MissingFiles, has_only, make_private, sync_paths};
use crate::missing::found;
use crate::raft::Machine as _;
use crate::raft::storage::{DATABASE, Database, Disk, DiskSpace};

/// Job numbers that are left out by default, because the fleet may have given them since the backup.
const JOBS_SKIPPED: u64 = 1000;

/// Choices for a restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    /// Number of the next job. By default, 1,000 numbers after the backup's last are left out.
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
    mut on_progress: impl FnMut(u64, u64),
) -> Result<RestoreReport, BackupError> {
    require_empty(folder)?;
    let (source, mut backup) = (backup, Backup::open(backup)?);
    let fleet = &mut backup.fleet;
    let last_job = fleet.state.last_job();
    let next_job = options.next_job.unwrap_or(JobId(last_job.0 + JOBS_SKIPPED + 1));
    if next_job <= last_job {
        let why = format!("the backup has job numbers up to {last_job}; give a higher --next-job");
        return Err(BackupError::refused(source, why));
    }
    let skip =
        fleet.state.decide(Command::Recover { jobs: Vec::new(), last_job: JobId(next_job.0 - 1) });
    fleet.apply(skip).0.map_err(|refusal| BackupError::Database(refusal.to_string()))?;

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
        is_secured: backup.has_authority(),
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
    for name in Backup::unpacked_names().chain([DATABASE.to_owned()]) {
        let path = folder.join(name);
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        found(removed).map_err(BackupError::io("remove", &path))?;
    }
    Ok(())
}
