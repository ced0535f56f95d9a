//! A coordinator's data folder: its lock, its database, and its place in a fleet.

use std::fs::{File, TryLockError};
use std::path::Path;

use fleetune_blobs::create_private;

use super::error::{Fault, ServeError};
use crate::backup::is_backup;
use crate::coordinator::Coordinator;
use crate::fleet_state::{FleetState, own_profile};
use crate::raft::storage::{DATABASE, Database, Identity, Log, SnapshotFolder, create_log};
use crate::raft::{Members, Node};
use crate::recovery::Mark;
use crate::{Settings, compat};

/// File that is in a data folder while a restore has not finished.
pub(super) const RESTORING: &str = "unfinished-restore";

/// Locks the folder for one coordinator while the returned file is open.
pub(crate) fn lock(folder: &Path) -> Result<File, Fault> {
    // A coordinator would take the backup's blobs for its own, and move them aside.
    if is_backup(folder).map_err(Fault::io("read", folder))? {
        let why =
            "this is a backup; create a data folder from it with `fleetune coordinator restore`";
        return Err(Fault::folder(folder, why));
    }
    create_private(folder).map_err(Fault::io("create", folder))?;
    let path = folder.join("lock");
    let file = File::create(&path).map_err(Fault::io("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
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
    compat::finish_migration(folder)?;
    Ok(match Log::open(Database::open(&folder.join(DATABASE))?)? {
        Ok(log) => Ok(compat::migrate(folder, log)?),
        empty => empty,
    })
}

/// Returns a random id for a node.
pub(super) fn new_id() -> u64 {
    // The version and the variant of a UUID are fixed bits in either half.
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    (high ^ low).max(1)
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
    let identity = Identity { cluster: uuid::Uuid::new_v4().to_string(), node: new_id() };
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
        return refuse(match security {
            Some(_) => "the other coordinators listen on loopback; give --listen 127.0.0.1:PORT",
            None => {
                "the other coordinators use TLS and must reach this one; give --listen 0.0.0.0:PORT"
            }
        });
    }
    let own = security.as_ref().map(|security| security.authority.fingerprint().to_string());
    let recorded = coordinator.state(|state| state.access().authority().map(str::to_owned));
    if own.zip(recorded).is_some_and(|(own, recorded)| own != recorded) {
        return refuse(
            "the certificate authority is not the fleet's; copy authority.pem and authority.key from another coordinator",
        );
    }
    Ok(())
}

/// Makes the stopped coordinator in `folder` the only member of its fleet, after a majority is lost
/// for good. It keeps every entry of its log. Returns the number of its jobs, and the addresses of
/// the members that were removed.
///
/// # Errors
/// The coordinator runs, or the folder has no readable database with a state.
pub fn recover(folder: &Path) -> Result<(usize, Vec<String>), ServeError> {
    reduce_to_survivor(folder).map_err(ServeError)
}

fn reduce_to_survivor(folder: &Path) -> Result<(usize, Vec<String>), Fault> {
    let nothing = || {
        Fault::folder(
            folder,
            "there is no state of a fleet; --data-dir names the folder of a coordinator",
        )
    };
    let database = folder.join(DATABASE);
    if !database.try_exists().map_err(Fault::io("read", folder))? {
        return Err(nothing());
    }
    let _lock = lock(folder).map_err(|fault| match fault {
        Fault::Taken(_) => Fault::folder(folder, "its coordinator runs; stop it first"),
        fault => fault,
    })?;
    let log = open_log(folder)?.map_err(|_| nothing())?;
    let (fleet, members) = Node::<FleetState>::replay(&log, &SnapshotFolder::open(&database)?)?;
    let id = log.identity().node;
    let others = members.iter().filter(|(other, _)| *other != id);
    let removed: Vec<_> = others.map(|(_, member)| member.profile.address.clone()).collect();
    let alone = members.reduced_to(id).ok_or_else(nothing)?;
    compat::replace_database(folder, log, alone, &fleet, "before-recovery")?;
    if let Some(mut mark) = Mark::read(folder) {
        mark.has_peers = false;
        mark.write(folder).map_err(Fault::io("write to", folder))?;
    }
    Ok((fleet.state.jobs().count(), removed))
}
