//! A coordinator's data folder: its lock, its database, and its place in a fleet.

use std::fs::{File, TryLockError};
use std::path::Path;

use fleetune_blobs::private_folder::create_data_folder;
use fleetune_scheduler::state::{JOBS_SKIPPED_MIN, NewHistory, State};
use fleetune_shared::JobId;

use super::error::Fault;
use crate::backup::is_backup;
use crate::clock::wall_ms;
use crate::coordinator::Coordinator;
use crate::fleet_state::{FleetState, own_profile};
use crate::local_admin::OTHER_AUTHORITY;
use crate::raft::Members;
use crate::raft::storage::{DATABASE, Database, Identity, Log, check_format, create_log};
use crate::recovery::Mark;
use crate::{Settings, stored};

/// File that is in a data folder while a restore has not finished.
pub(super) const RESTORING: &str = "unfinished-restore";
/// File that is in the data folder of an isolated copy.
pub(super) const ISOLATED: &str = "isolated-copy";
/// Further entries of a data folder, up to their first dot.
const ENTRIES: &str = "audit authority blobs cluster hub jobs joining lock login models notified \
    partial preflight quarantine rolled-back scrub served set-aside";

/// Returns whether [`restore_isolated`](crate::restore_isolated) has created a data folder.
///
/// # Errors
/// The folder cannot be read.
pub fn is_isolated(folder: &Path) -> std::io::Result<bool> {
    folder.join(ISOLATED).try_exists()
}

/// Lock of a data folder, until it is dropped.
pub(crate) struct FolderLock(File);

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Closing would not do: a child process that is just starting has the file open too.
        let _ = self.0.unlock();
    }
}

/// Locks the folder for one coordinator. Refuses a backup, and the folder of a newer version, before any change.
pub(crate) fn lock(folder: &Path) -> Result<FolderLock, Fault> {
    // A coordinator would take the backup's blobs for its own, and move them aside.
    if is_backup(folder).map_err(Fault::io("read", folder))? {
        let why =
            "this is a backup; create a data folder from it with `fleetune coordinator restore`";
        return Err(Fault::folder(folder, why));
    }
    check_format(&folder.join(DATABASE))?;
    check_format(&folder.join(stored::MIGRATED))?;
    let names = Vec::from_iter(ENTRIES.split(' ').chain([DATABASE, RESTORING, ISOLATED]));
    create_data_folder(folder, &names).map_err(Fault::io("create", folder))?;
    let path = folder.join("lock");
    let file = File::create(&path).map_err(Fault::io("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(FolderLock(file)),
        Err(TryLockError::WouldBlock) => Err(Fault::Taken(folder.to_owned())),
        Err(TryLockError::Error(source)) => Err(Fault::io("lock", &path)(source)),
    }
}

/// Opens the log in `folder`, and migrates that of an earlier release. Returns the database as an
/// inner error if it is empty.
pub(crate) fn open_log(folder: &Path) -> Result<Result<Log<Database>, Database>, Fault> {
    if folder.join(RESTORING).try_exists().map_err(Fault::io("read", folder))? {
        let why = "a restore has not finished; run `fleetune coordinator restore` again, or delete the folder";
        return Err(Fault::folder(folder, why));
    }
    stored::finish_migration(folder)?;
    Ok(match Log::open(Database::open(&folder.join(DATABASE))?)? {
        Ok(log) => Ok(stored::migrate(folder, log)?),
        empty => empty,
    })
}

/// Returns a random id for a node or an epoch.
pub(super) fn new_id() -> u64 {
    // The version and the variant of a UUID are fixed bits in either half.
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    (high ^ low).max(1)
}

/// Returns the identity of a node in a cluster with a random id.
pub(super) fn in_new_cluster(node: u64) -> Identity {
    Identity { cluster: uuid::Uuid::new_v4().to_string(), node }
}

/// Creates a cluster with one member and no jobs.
pub(super) fn found(folder: &Path, empty: Database) -> Result<Log<Database>, Fault> {
    if Mark::read(folder).is_some_and(|mark| mark.has_peers) {
        return Err(Fault::folder(
            folder,
            "the database is gone, and the fleet has other coordinators; start with --join to become a new member. \
             If all of them are lost, delete cluster.json to start a new fleet with the results in this folder",
        ));
    }
    Mark::note_unknown(folder).map_err(Fault::io("write to", folder))?;
    found_with(empty, &FleetState::default())
}

/// Creates a cluster with one member and this state.
pub(crate) fn found_with(empty: Database, state: &FleetState) -> Result<Log<Database>, Fault> {
    let identity = in_new_cluster(new_id());
    let members = Members::founded_by(identity.node, own_profile(String::new()));
    Ok(create_log(empty, (identity, members), (1, 1), state)?)
}

/// Returns an error if a started node must not take part in its fleet with these settings. `lost`
/// is the mark of files that its database does not know.
pub(super) fn check_place(
    coordinator: &Coordinator,
    settings: &Settings,
    lost: Option<&Mark>,
) -> Result<(), Fault> {
    let Coordinator { node, peers, security, folder, .. } = coordinator;
    let (id, members) = (node.id(), node.status().members);
    let refuse = |why: &str| Err(Fault::folder(folder, why));
    if lost.is_some_and(|mark| mark.has_peers || !members.is_alone(id)) {
        return refuse(
            "the database is an older copy, and a member must not forget its votes; move the folder `raft` aside and \
             start with --join. If the other coordinators are lost, run `fleetune coordinator recover`",
        );
    }
    if settings.join.is_some() && members.was_always_alone(id) {
        return refuse(
            "this folder has a fleet of its own, and two fleets cannot be merged; leave out --join, or give an empty --data-dir",
        );
    }
    if members.is_alone(id) {
        return Ok(());
    }
    if members.iter().any(|(_, member)| !member.profile.address.starts_with(peers.scheme())) {
        return refuse(match security.admits_own_account {
            false if settings.listen.ip().is_loopback() => {
                "the other coordinators use no TLS, which this system cannot allow, because it does not \
                 tell which account connects; stop them all, run `fleetune coordinator recover` on this \
                 folder, and join the others again"
            }
            false => "the other coordinators listen on loopback; give --listen 127.0.0.1:PORT",
            true => {
                "the other coordinators use TLS and must reach this one; give --listen 0.0.0.0:PORT"
            }
        });
    }
    let own = security.authority.fingerprint().to_string();
    let is_other =
        coordinator.state(|state| state.access().authority().is_some_and(|it| it != own));
    // Members on loopback do not verify each other by the authority.
    if is_other && !security.admits_own_account {
        return refuse(OTHER_AUTHORITY);
    }
    Ok(())
}

/// Begins the history of a recovered or restored cluster, and returns the number of its first job:
/// `chosen`, or else one far above those of `state` and above `used`, a number of another history.
pub(super) fn begin_history(
    state: &mut State,
    chosen: Option<JobId>,
    used: Option<JobId>,
    recovered_from: Option<String>,
) -> Result<JobId, String> {
    let (now_ms, last_job) = (wall_ms(), state.last_job());
    let unused = JobId(used.map_or(0, |used| used.0.saturating_add(JOBS_SKIPPED_MIN + 1)));
    let next_job = chosen.unwrap_or_else(|| state.next_job_after_loss(now_ms).max(unused));
    if next_job <= last_job {
        return Err(format!("it has job numbers up to {last_job}; give a higher --next-job"));
    }
    state.begin_history(NewHistory { epoch: new_id(), next_job, now_ms, recovered_from });
    Ok(next_job)
}
