//! Removal of stored files that no job, sweep or pipeline needs any more.

use std::collections::{BTreeSet, HashSet};
use std::time::Instant;

use fleetune_scheduler::state::{Command, Job};
use fleetune_shared::{BlobHash, JobId, JobSelection, PipelinePhase, StageSpec};

use crate::coordinator::Coordinator;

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
            // Trials and stages that begin later need their files.
            let sweeps = state.sweeps().filter(|sweep| !sweep.phase.is_final());
            let inputs = sweeps.flat_map(|sweep| &sweep.spec.inputs).flat_map(|it| &it.files);
            let pipelines = state.pipelines().filter(|it| it.phase == PipelinePhase::Running);
            let stages = pipelines.flat_map(|it| &it.spec.stages).flat_map(StageSpec::files);
            let files = jobs.flat_map(Job::files).chain(inputs.map(|input| &input.file));
            let files = files.chain(stages);
            files.map(|file| file.blob).collect()
        })
    }

    /// Removes the files of jobs that ended longer ago than the retention time. Files that another
    /// job needs stay.
    pub(crate) async fn remove_expired_results(&self) {
        let Some(keep) = self.keep_results else { return };
        let now_ms = self.clock.now_ms();
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let selection = JobSelection {
            ended_before_ms: Some(now_ms.saturating_sub(keep_ms)),
            ..JobSelection::default()
        };
        let jobs = match self.state(|state| state.removal_of_files(&selection)) {
            Ok(removal) if !removal.jobs.is_empty() => removal.jobs,
            _ => return,
        };
        let count = jobs.len();
        match self.propose(&Command::RemoveFiles { jobs, now_ms }).await {
            Ok(_) => tracing::info!(count, "removed the files of jobs that ended long ago"),
            Err(error) => tracing::warn!(%error, "cannot remove the files of old jobs"),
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
