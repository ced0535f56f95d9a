//! Removal of stored files that no job, sweep or pipeline needs any more.
//!
//! Ages are measured time. While a member is too old to record that, nothing expires.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use fleetune_scheduler::state::{Command, Job};
use fleetune_shared::{BlobHash, JobId};

use crate::coordinator::Coordinator;
use crate::error::Error;

/// Time for which a server is listed after its end.
const SERVER_KEPT_MS: u64 = 24 * 3_600_000;

impl Coordinator {
    /// Removes this member's files that no job needs. After a failure, the next call does.
    pub(crate) async fn collect_garbage(self: &Arc<Self>) {
        let journals = self.read_local(Self::sweep_journals).await;
        match self.sweep_blobs(BTreeSet::new()).await.and(journals) {
            Ok(()) => {}
            Err(error @ (Error::Propose(_) | Error::Unavailable(_))) => {
                tracing::debug!(%error, "no leader has decided which blobs to remove");
            }
            Err(error) => tracing::warn!(%error, "cannot remove all files that no job refers to"),
        }
    }

    /// Removes logs and metrics of removed jobs.
    fn sweep_journals(&self) {
        let mut jobs = self.journal.jobs();
        self.state(|state| jobs.retain(|job| state.was_removed(*job)));
        for job in jobs {
            self.journal.remove(job);
        }
    }

    /// Returns the blobs that jobs refer to, except the jobs in `removed`.
    pub(crate) fn blobs_needed(&self, removed: &BTreeSet<JobId>) -> HashSet<BlobHash> {
        self.state(|state| state.files_needed(removed).map(|file| file.blob).collect())
    }

    /// Removes the files of jobs that ended longer ago than the retention time. Files that another
    /// job, a sweep or a pipeline needs stay.
    pub(crate) async fn remove_expired_results(&self) {
        let Some((keep, reading)) = self.keep_results.zip(self.reading()) else { return };
        let now_ms = self.clock.now_ms();
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let jobs = self.state(|state| state.at(&reading).unneeded_for(keep_ms));
        if jobs.is_empty() {
            return;
        }
        let count = jobs.len();
        match self.propose(&Command::RemoveFiles { jobs, now_ms }).await {
            Ok(_) => tracing::info!(count, "removed the files of jobs that ended long ago"),
            Err(error) => tracing::warn!(%error, "cannot remove the files of old jobs"),
        }
    }

    /// Removes the named checkpoints of loops that have expired.
    pub(crate) async fn remove_expired_saves(&self) {
        let Some(reading) = self.reading() else { return };
        for command in self.state(|state| state.at(&reading).expired_saves(self.clock.now_ms())) {
            if let Err(error) = self.propose(&command).await {
                return tracing::warn!(%error, "cannot remove expired checkpoints");
            }
        }
    }

    /// Removes servers that ended long ago. They have no result, and no user who would remove them.
    pub(crate) async fn remove_old_servers(&self) {
        let Some(reading) = self.reading() else { return };
        let state = self.state(|state| state.at(&reading));
        let is_old = |job: &&Job| job.ended_ms.is_some_and(|at| state.age_ms(at) > SERVER_KEPT_MS);
        let jobs: BTreeSet<_> = state.servers().filter(is_old).map(|job| job.id).collect();
        if !jobs.is_empty()
            && let Err(error) = self.propose(&Command::RemoveJobs { jobs }).await
        {
            tracing::warn!(%error, "cannot remove old servers");
        }
    }
}
