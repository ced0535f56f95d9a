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
use std::path::{Path, PathBuf};

use fleetune_scheduler::state::stored::{ReplayError, replay, upgraded};
use fleetune_shared::stored::Release;
use thiserror::Error;

use crate::fleet_state::{FleetState, own_profile};
use crate::raft::storage::{
    DATABASE, Database, Identity, KeyValue as _, Log, StorageError, create_log,
};
use crate::raft::{Machine as _, MachineError, Members};

const MIGRATING: &str = "raft.migrating";
/// Complete database that has yet to take the place of the old one.
pub(crate) const MIGRATED: &str = "raft.migrated";

#[derive(Debug, Error)]
pub(crate) enum MigrationError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(transparent)]
    Decode(#[from] MachineError),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// Completes a migration that was interrupted after its point of no return, and removes what an
/// earlier interruption left.
pub(crate) fn finish_migration(folder: &Path) -> Result<(), MigrationError> {
    if exists(&folder.join(MIGRATED))? && !exists(&folder.join(DATABASE))? {
        return rename(folder, MIGRATED, DATABASE);
    }
    for path in [MIGRATING, MIGRATED].map(|name| folder.join(name)) {
        if exists(&path)? {
            fs::remove_dir_all(&path).map_err(|source| MigrationError::Io { path, source })?;
        }
    }
    Ok(())
}

/// Returns the log in today's format: `log` itself, or a new one if an earlier version wrote it.
pub(crate) fn migrate(folder: &Path, log: Log<Database>) -> Result<Log<Database>, MigrationError> {
    let Some(format) = log.old_format() else { return Ok(log) };
    tracing::info!("migrates the database from format {format}");
    // The node was the only voter, so its next term would have committed every entry.
    let fleet = old_state(&log, format)?;
    let members = Members::founded_by(log.identity().node, own_profile(String::new()));
    let cluster = (log.identity().clone(), members);
    let (log, copy) = replace_database(folder, log, cluster, &fleet, &format!("format-{format}"))?;
    tracing::warn!(
        "the database was migrated with {} jobs; the old one is kept in {}, for a way back",
        fleet.state.jobs().count(),
        copy.display()
    );
    Ok(log)
}

/// Returns the state after all entries of a log in an old format.
fn old_state(log: &Log<Database>, format: u32) -> Result<FleetState, MigrationError> {
    let snapshot = log.old_snapshot()?;
    let release = match format {
        1 => Release::First,
        2 => Release::Second,
        // Format 3 has today's entries.
        _ => {
            let mut fleet = FleetState::restore(&snapshot[..])?;
            for command in log.commands() {
                let _ = fleet.apply(FleetState::read(command)?);
            }
            return Ok(fleet);
        }
    };
    let state = upgraded(replay(release, &snapshot, log.commands())?);
    Ok(FleetState { state, ..FleetState::default() })
}

/// Replaces the database of `log` by one that continues it in this cluster with this state.
/// Returns the new log, and the path of the old database, whose name ends with `suffix`.
pub(crate) fn replace_database(
    folder: &Path,
    log: Log<Database>,
    cluster: (Identity, Members),
    state: &FleetState,
    suffix: &str,
) -> Result<(Log<Database>, PathBuf), MigrationError> {
    let (new, next) =
        (Database::open(&folder.join(MIGRATING))?, (log.last() + 1, log.current_term() + 1));
    drop(create_log(new, cluster, next, state)?);
    drop(log);
    let mut copy = format!("{DATABASE}.{suffix}");
    while exists(&folder.join(&copy))? {
        copy += "+";
    }
    rename(folder, MIGRATING, MIGRATED)?;
    rename(folder, DATABASE, &copy)?;
    rename(folder, MIGRATED, DATABASE)?;
    let reopened = Log::open(Database::open(&folder.join(DATABASE))?)?;
    let log = reopened.map_err(|empty| empty.damaged("it is empty after the migration".into()))?;
    Ok((log, folder.join(copy)))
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
