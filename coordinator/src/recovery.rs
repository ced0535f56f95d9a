//! Recovery of results, logs and blobs after their database was lost.
//!
//! ```text
//!   raft/                 the database: all jobs, and the blobs that they need
//!   cluster.json          id of the database, and how far it had progressed
//!   jobs/7.result.json    job 7 after its end, to find its result or checkpoint without the database
//!   models/               registered models, for the same purpose
//!   set-aside/<cluster>/  blobs and logs of a lost database that no result needs
//! ```
//!
//! A new database, or one that was restored from a copy, does not contain all jobs. Without
//! recovery, files of the other jobs would be removed, and job numbers would be used twice.
//! Therefore, finished jobs are imported from their result files, other blobs and logs are set
//! aside, and job numbers continue after the highest one.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use fleetune_scheduler::state::{Command, HistoryPoint, Job, State};
use serde::{Deserialize, Serialize};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::registry::records;
use fleetune_blobs::{AtomicFile, BlobError};

const FILE: &str = "cluster.json";

/// Name of the cluster if it is not known.
const UNKNOWN: &str = "unknown";

/// Number of imported jobs that are proposed together and share syncs of the log.
const JOBS_AT_ONCE: usize = 256;

/// Id and progress of the database that the other stored files belong to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) cluster: String,
    /// Index of the last applied log entry.
    index: u64,
    #[serde(flatten)]
    pub(crate) point: HistoryPoint,
    /// Whether the cluster has other members. They have the database if this one is lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_peers: bool,
}

impl Mark {
    /// Returns the mark of a running coordinator.
    pub(crate) fn of(coordinator: &Coordinator) -> Self {
        Self {
            cluster: coordinator.cluster.clone(),
            index: coordinator.node.applied(),
            point: coordinator.state(State::point),
            has_peers: !coordinator.is_alone(),
        }
    }

    /// Returns the mark of a node that joins a cluster.
    pub(crate) fn of_newcomer(cluster: String) -> Self {
        Self { cluster, index: 0, point: State::default().point(), has_peers: true }
    }

    /// Returns whether `folder` holds blobs or journals.
    pub(crate) fn has_files(folder: &Path) -> bool {
        let is_empty = |name| fs::read_dir(folder.join(name)).is_ok_and(|mut e| e.next().is_none());
        ["blobs", "jobs"].into_iter().any(|name| folder.join(name).exists() && !is_empty(name))
    }

    /// Reads the mark in `folder`. Returns `None` if it is missing or unreadable.
    pub(crate) fn read(folder: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(folder.join(FILE)).ok()?).ok()
    }

    /// Writes the mark without a sync. Losing the last second of it matters only if the database is
    /// lost as well.
    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        AtomicFile::new(&folder.join(FILE)).write(serde_json::to_vec(self)?)
    }

    /// Marks existing files in `folder` as those of an unknown cluster. Must be called before a new
    /// database is created.
    pub(crate) fn note_unknown(folder: &Path) -> io::Result<()> {
        if Self::read(folder).is_some() || !Self::has_files(folder) {
            return Ok(());
        }
        Self { has_peers: false, ..Self::of_newcomer(UNKNOWN.into()) }.write(folder)
    }

    /// Returns whether a database contains everything that belongs to this mark: it has the same id
    /// and at least the same progress.
    pub(crate) fn is_known_to(&self, cluster: &str, last_index: u64) -> bool {
        self.cluster == cluster && self.index <= last_index
    }
}

/// Imports the results of a lost database and sets its other files aside. Must run before any sweep
/// and before a job gets a number.
pub(crate) async fn take_over(coordinator: &Coordinator, mark: &Mark) -> Result<(), Error> {
    let (jobs, highest) = coordinator.journal.results();
    let last_job = highest.max(mark.point.last_job);
    let is_unknown = |job: &Job| {
        coordinator.state(|state| state.job(job.id).is_none_or(|known| !known.is_final()))
    };
    let jobs: Vec<_> = jobs.into_iter().filter(is_unknown).collect();
    let taken = jobs.len();
    let one = |job| Command::Recover { jobs: vec![job], last_job };
    // Job numbers continue even if no job is found.
    let numbers = Command::Recover { jobs: Vec::new(), last_job };
    let commands: Vec<_> = std::iter::once(numbers).chain(jobs.into_iter().map(one)).collect();
    for commands in commands.chunks(JOBS_AT_ONCE) {
        coordinator.propose_all(commands).await.into_iter().try_for_each(|it| it.map(drop))?;
    }
    records::import(coordinator).await?;
    let (aside, moved) = coordinator
        .blobs
        .archive_orphans(&coordinator.blobs_needed(&BTreeSet::new()), &mark.cluster)?;
    let is_known = |job| coordinator.state(|state| state.job(job).is_some());
    let logs = aside.join("logs");
    coordinator.journal.archive_orphans(is_known, &logs).map_err(|source| BlobError::Io {
        action: "set aside logs in",
        path: logs,
        source,
    })?;
    tracing::warn!(
        "the database is new, recovered or restored from a copy, and may not contain all stored jobs. \
         {taken} finished jobs were imported with their results. {moved} other files and the logs of other jobs are kept in {}: \
         remove that folder once nothing in it is needed. Submit again the jobs that `fleetune job list --all` lacks",
        aside.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn released_mark() -> Mark {
        serde_json::from_str(r#"{"cluster":"lab","index":7,"last_job":3}"#).unwrap()
    }

    #[test]
    fn a_mark_matches_only_its_database_with_at_least_its_progress() {
        let mark = released_mark();
        assert!(mark.is_known_to("lab", 7) && mark.is_known_to("lab", 8));
        assert!(!mark.is_known_to("lab", 6), "a copy of some time ago");
        assert!(!mark.is_known_to("other", 8));
    }

    #[test]
    fn existing_files_do_not_belong_to_a_new_database() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        fs::create_dir_all(path.join("blobs")).unwrap();
        Mark::note_unknown(path).unwrap();
        assert_eq!(Mark::read(path), None, "nothing is there");
        fs::create_dir_all(path.join("blobs/ab")).unwrap();
        Mark::note_unknown(path).unwrap();
        let unknown = Mark::read(path).unwrap();
        assert!(!unknown.is_known_to("lab", 100));
        let known = released_mark();
        known.write(path).unwrap();
        Mark::note_unknown(path).unwrap();
        assert_eq!(Mark::read(path), Some(known));
    }
}
