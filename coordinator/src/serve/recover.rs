//! Recovery from the loss of a majority: one survivor becomes a new cluster.
//!
//! The folder's mark keeps the old id. At the next start, `crate::recovery` therefore sets aside the
//! files that had arrived before their entries of the log.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleetune_scheduler::state::{Job, State};
use fleetune_shared::{JobId, job_ranges};

use super::error::{Fault, ServeError};
use super::folder::{begin_history, in_new_cluster, lock, open_log};
use crate::backup::{Backup, MissingFiles, absent_from};
use crate::fleet_state::FleetState;
use crate::raft::Node;
use crate::raft::storage::{DATABASE, Identity, SnapshotFolder};
use crate::recovery::Mark;
use crate::stored;

/// Choices for a recovery.
#[derive(Clone, Debug, Default)]
pub struct RecoverOptions {
    /// Folder of a backup. The recovery is refused if that has changes which the survivor lacks.
    pub backup: Option<PathBuf>,
    /// Number of the next job. By default, numbers are left out as by a restore.
    pub next_job: Option<JobId>,
}

/// Outcome of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoverReport {
    pub jobs: usize,
    pub next_job: JobId,
    /// Addresses of the members that were removed.
    pub removed: Vec<String>,
    /// Files that had not reached the survivor. A backup or a removed member may have them.
    pub missing: MissingFiles,
}

/// Makes the stopped coordinator in `folder` the only member of its fleet, after a majority is lost
/// for good. It keeps every entry of its log.
///
/// # Errors
/// The coordinator runs, the folder has no readable database with a state, or it lacks changes of
/// the backup.
pub fn recover(folder: &Path, options: &RecoverOptions) -> Result<RecoverReport, ServeError> {
    reduce_to_survivor(folder, options).map_err(ServeError)
}

fn reduce_to_survivor(folder: &Path, options: &RecoverOptions) -> Result<RecoverReport, Fault> {
    let refuse = |why: String| Fault::folder(folder, why);
    let nothing = || {
        refuse("there is no state of a fleet; --data-dir names the folder of a coordinator".into())
    };
    let database = folder.join(DATABASE);
    if !database.try_exists().map_err(Fault::io("read", folder))? {
        return Err(nothing());
    }
    let _lock = lock(folder).map_err(|fault| match fault {
        Fault::Taken(_) => refuse("its coordinator runs; stop it first".into()),
        fault => fault,
    })?;
    let log = open_log(folder)?.map_err(|_| nothing())?;
    let (mut fleet, members) = Node::<FleetState>::replay(&log, &SnapshotFolder::open(&database)?)?;
    let Identity { cluster, node: id } = log.identity().clone();
    let others = members.iter().filter(|(other, _)| *other != id);
    let removed: Vec<_> = others.map(|(_, member)| member.profile.address.clone()).collect();
    let alone = members.reduced_to(id).ok_or_else(nothing)?;
    if let Some(backup) = &options.backup {
        require_all_of(&Backup::open(backup)?, &cluster, &fleet.state).map_err(refuse)?;
    }
    let missing = absent_from(folder, &fleet.state).map_err(Fault::io("read", folder))?;
    Mark::note_unknown(folder).map_err(Fault::io("write to", folder))?;
    let mark = Mark::read(folder);
    let used = mark.as_ref().map(|mark| mark.point.last_job);
    let next_job = begin_history(&mut fleet.state, options.next_job, used, Some(cluster));
    let next_job = next_job.map_err(refuse)?;
    stored::replace_database(folder, log, (in_new_cluster(id), alone), &fleet, "before-recovery")?;
    if let Some(mut mark) = mark {
        mark.has_peers = false;
        mark.write(folder).map_err(Fault::io("write to", folder))?;
    }
    Ok(RecoverReport { jobs: fleet.state.jobs().count(), next_job, removed, missing })
}

/// Returns what to do unless the survivor of `cluster` has every change of a backup.
fn require_all_of(backup: &Backup, cluster: &str, survivor: &State) -> Result<(), String> {
    if backup.cluster != cluster && !survivor.recovered_from().contains(&backup.cluster) {
        return Err(
            "the backup is of another fleet, or a restore or recovery lies between the two; \
                    nothing was changed. Give another backup, or leave out --backup"
                .into(),
        );
    }
    let saved = &backup.fleet.state;
    let continues = survivor.continues(saved.point());
    let is_newer = |job: &&Job| match survivor.job(job.id) {
        Some(own) => job.is_final() && !own.is_final(),
        None => !continues,
    };
    let newer: BTreeSet<_> =
        saved.jobs().filter(is_newer).map(|job| saved.whole_job(job.id)).collect();
    // Without an epoch, only the jobs tell.
    if continues && (saved.point().epoch != 0 || newer.is_empty()) {
        return Ok(());
    }
    let jobs = match newer.is_empty() {
        true => "but no further job or result".into(),
        false => format!("among them job {}", job_ranges(&newer)),
    };
    Err(format!(
        "the backup has changes that this coordinator lacks, {jobs}; nothing was changed. Use \
         `fleetune coordinator restore` or another survivor, or leave out --backup to go on without them"
    ))
}
