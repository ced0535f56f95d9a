//! Removal of stored files that no job, sweep or pipeline needs any more.

use std::collections::{BTreeSet, HashSet};
use std::time::Instant;

use fleetune_scheduler::serving;
use fleetune_scheduler::state::{Command, Job};
use fleetune_shared::{BlobHash, JobId};

use crate::coordinator::Coordinator;

/// Time for which a server is listed after its end.
const SERVER_KEPT_MS: u64 = 24 * 3_600_000;

impl Coordinator {
    /// Removes logs and metrics of removed jobs.
    pub(crate) fn sweep_journals(&self) {
        let mut jobs = self.journal.jobs();
        self.state(|state| jobs.retain(|job| state.was_removed(*job)));
        for job in jobs {
            self.journal.remove(job);
        }
    }

    /// Returns the blobs that jobs refer to, except the jobs in `removed`.
    pub(crate) fn blobs_needed(&self, removed: &BTreeSet<JobId>) -> HashSet<BlobHash> {
        self.state(|state| {
            let jobs = state.jobs().filter(|job| !removed.contains(&job.id));
            let files = jobs.flat_map(Job::files).chain(state.files_of_unfinished_work());
            files.map(|file| file.blob).collect()
        })
    }

    /// Removes the files of jobs that ended longer ago than the retention time. Files that another
    /// job, a sweep or a pipeline needs stay.
    pub(crate) async fn remove_expired_results(&self) {
        let Some(keep) = self.keep_results else { return };
        let now_ms = self.clock.now_ms();
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let jobs = self.state(|state| state.expired(now_ms.saturating_sub(keep_ms)));
        if jobs.is_empty() {
            return;
        }
        let count = jobs.len();
        match self.propose(&Command::RemoveFiles { jobs, now_ms }).await {
            Ok(_) => tracing::info!(count, "removed the files of jobs that ended long ago"),
            Err(error) => tracing::warn!(%error, "cannot remove the files of old jobs"),
        }
    }

    /// Removes servers that ended long ago. They have no result, and no user who would remove them.
    pub(crate) async fn remove_old_servers(&self) {
        let before_ms = self.clock.now_ms().saturating_sub(SERVER_KEPT_MS);
        let jobs = self.state(|state| serving::ended_before(state, before_ms));
        if !jobs.is_empty()
            && let Err(error) = self.propose(&Command::RemoveJobs { jobs }).await
        {
            tracing::warn!(%error, "cannot remove old servers");
        }
    }

    /// Removes blobs that no job refers to. Ignores the jobs in `removed`: on a full disk, their
    /// files must be deleted before their removal can be written to the log. Returns their number.
    pub(crate) fn sweep_blobs(&self, removed: &BTreeSet<JobId>) -> usize {
        let now = Instant::now();
        match self.blobs.sweep(self.blobs_needed(removed), self.blob_age_min, now) {
            Ok(0) => 0,
            Ok(removed) => {
                tracing::info!(removed, "removed blobs that no job refers to");
                removed
            }
            Err(error) => {
                tracing::warn!(%error, "cannot remove all blobs that no job refers to");
                0
            }
        }
    }
}
