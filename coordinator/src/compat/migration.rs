//! Migration of a database that an earlier release wrote.
//!
//! ```text
//!   raft ──replay──▶ raft.migrating ──rename──▶ raft.migrated
//!   raft ──rename──▶ raft.format-N                   └──rename──▶ raft
//! ```
//!
//! The old database is only read and renamed. Until it is renamed, a start begins again from it.
//! After that, `raft.migrated` is complete and a start only does the last step.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use fleetune_scheduler::state::compat::{ReplayError, replay, upgraded};
use fleetune_shared::compat::Release;
use thiserror::Error;

use crate::raft::storage::{Database, KeyValue as _, Log, StorageError};

const DATABASE: &str = "raft";
const INCOMPLETE: &str = "raft.migrating";
const COMPLETE: &str = "raft.migrated";

#[derive(Debug, Error)]
pub(crate) enum MigrationError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// Completes a migration that was interrupted after its point of no return, and removes what an
/// earlier interruption left.
pub(crate) fn finish_migration(folder: &Path) -> Result<(), MigrationError> {
    if exists(&folder.join(COMPLETE))? && !exists(&folder.join(DATABASE))? {
        return rename(folder, COMPLETE, DATABASE);
    }
    for path in [INCOMPLETE, COMPLETE].map(|name| folder.join(name)) {
        if exists(&path)? {
            fs::remove_dir_all(&path).map_err(|source| MigrationError::Io { path, source })?;
        }
    }
    Ok(())
}

/// Returns the log in today's format: `log` itself, or a new one if a release wrote it.
pub(crate) fn migrate(folder: &Path, log: Log<Database>) -> Result<Log<Database>, MigrationError> {
    let (release, format) = match log.format() {
        1 => (Release::First, 1),
        2 => (Release::Second, 2),
        _ => return Ok(log),
    };
    tracing::info!("migrates the database from format {format}");
    if release == Release::First {
        // That release let every user of the machine read the folder.
        let private = fs::set_permissions(folder, fs::Permissions::from_mode(0o700));
        private.map_err(|source| MigrationError::Io { path: folder.to_owned(), source })?;
    }
    // The node was the only voter, so its next term would have committed every entry.
    let state = upgraded(replay(release, &log.snapshot_data()?, log.commands())?);
    let new = Database::open(&folder.join(INCOMPLETE))?;
    drop(log.continue_in(new, &serde_json::to_vec(&state)?)?);
    drop(log);
    let mut copy = format!("raft.format-{format}");
    while exists(&folder.join(&copy))? {
        copy += "+";
    }
    rename(folder, INCOMPLETE, COMPLETE)?;
    rename(folder, DATABASE, &copy)?;
    rename(folder, COMPLETE, DATABASE)?;
    tracing::warn!(
        "the database was migrated with {} jobs; the old one is kept in {}, for a way back",
        state.jobs().count(),
        folder.join(copy).display()
    );
    let reopened = Log::open(Database::open(&folder.join(DATABASE))?)?;
    Ok(reopened.map_err(|empty| empty.damaged("it is empty after the migration".into()))?)
}

fn exists(path: &Path) -> Result<bool, MigrationError> {
    path.try_exists().map_err(|source| MigrationError::Io { path: path.to_owned(), source })
}

/// Renames a folder durably, so that a power failure keeps the order of the steps.
fn rename(folder: &Path, from: &str, to: &str) -> Result<(), MigrationError> {
    let path = folder.join(from);
    let renamed = fs::rename(&path, folder.join(to)).and_then(|()| File::open(folder)?.sync_all());
    renamed.map_err(|source| MigrationError::Io { path, source })
}
