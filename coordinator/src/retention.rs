//! Removal of stored files that no job, sweep or pipeline needs any more.
//!
//! Ages are measured time.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use fleetune_scheduler::retention::Retention;
use fleetune_scheduler::state::kept_tags::KeptTags;
use fleetune_scheduler::state::{Command, Job};
use fleetune_shared::{BlobHash, JobId};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::replication::Removed;
use crate::rules::MemberRules;

/// Time for which a server is listed after its end.
const SERVER_KEPT_MS: u64 = 24 * 3_600_000;

impl Coordinator {
    /// Returns the rules of this member or of a linked one.
    pub(crate) fn rules_of(&self, member: u64) -> Option<MemberRules> {
        if member != self.node.id() {
            return self.peers.link(member)?.rules.clone();
        }
        // A disk that does not tell its size does not tell its free space either.
        let bytes_total = self.disk.bytes_total().unwrap_or(0);
        Some(MemberRules {
            keep_tags: self.rules.keep_tags.clone(),
            disk_bytes_free_min: self.rules.disk_warning.bytes_free_min(bytes_total),
        })
    }

    /// Returns the `--keep-tag` of all members, also of those that are down.
    pub(crate) fn named_tags(&self) -> KeptTags {
        let members = self.node.status().members;
        let tags = |member| self.rules_of(member).map(|rules| rules.keep_tags);
        let reported = members.iter().map(|(member, _)| (member, tags(member))).collect();
        self.state(|state| KeptTags::of(state).updated(reported))
    }

    /// Returns the tags that stop expiry: the named ones, and earlier ones that jobs still have.
    fn kept_tags(&self) -> KeptTags {
        let named = self.named_tags();
        self.state(|state| named.with_tags_in_use(state))
    }

    /// Warns of the tags that protect jobs although no member names them.
    fn warn_of_dropped_tags(&self) {
        for tag in self.kept_tags().tags().difference(&self.named_tags().tags()) {
            tracing::warn!(
                "no coordinator has `--keep-tag {tag}` any more, and the jobs with that tag still \
                 do not expire; add the option again, or release them with `fleetune job tag JOB \
                 --remove {tag}`"
            );
        }
    }

    /// Writes those tags to the log if they have changed.
    pub(crate) async fn record_kept_tags(&self) {
        let kept = self.kept_tags();
        let is_recorded = self.state(|state| *KeptTags::of(state) == kept);
        if is_recorded || self.node.is_full() {
            return;
        }
        let command = Command::KeepTags(kept.clone());
        match self.propose(&command).await {
            Ok(_) => tracing::info!(tags = ?kept.tags(), "keeps the jobs with these tags"),
            Err(error) => tracing::warn!(%error, "the tags to keep did not reach the log"),
        }
    }

    /// Removes this member's files that no job needs. After a failure, the next call does.
    pub(crate) async fn collect_garbage(self: &Arc<Self>) {
        let journals = self.read_local(Self::sweep_journals).await;
        match self.sweep_blobs(Removed::Nothing).await.and(journals) {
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

    fn lets_files_expire(&self) -> bool {
        !self.is_isolated && self.keep_results.or(self.rules.keep_pruned).is_some()
    }

    /// Returns the retention at this moment; `None` if nothing expires. It reads small files.
    pub(crate) fn retention(&self) -> Option<Retention> {
        let reading = self.lets_files_expire().then(|| self.reading())?;
        let ms = |keep: Duration| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let state = self.state(|state| state.at(&reading));
        Some(Retention {
            results_ms: self.keep_results.map(ms),
            pruned_ms: self.rules.keep_pruned.map(ms),
            tags: self.kept_tags(),
            judges: self.judges_in_use(&state),
            served: self.servers.models_in_use(),
            state,
        })
    }

    /// Joins the saved requests for results with the later ones, and saves all. Returns whether the
    /// saved ones are known.
    pub(crate) fn recall_requests(&self) -> bool {
        let (requests, now_ms) = (&self.servers.requests, self.clock.now_ms());
        let state = self.present_state();
        if let Err(error) = requests.load(&self.folder, |date_ms| state.age_ms(date_ms)) {
            tracing::warn!(%error, "nothing expires until served.json can be read or is removed");
            return false;
        }
        let exists = |job| !state.was_removed(job);
        if let Err(error) = requests.save(&self.folder, now_ms, exists) {
            tracing::warn!(%error, "cannot save when results were last served");
        }
        true
    }

    fn expired_jobs(&self) -> BTreeSet<JobId> {
        let Some(rules) = self.retention() else { return BTreeSet::new() };
        if let Some(work) = rules.judges.unread_work() {
            tracing::warn!(
                "no model expires while the list of judges of {work} cannot be read; start the \
                 coordinator that has the file, or cancel that work"
            );
        }
        rules.expired()
    }

    /// Removes the files of jobs that have expired. Files that other work has as inputs stay.
    pub(crate) async fn remove_expired_results(self: &Arc<Self>) {
        self.warn_of_dropped_tags();
        let knows_requests = matches!(self.read_local(Self::recall_requests).await, Ok(true));
        if !knows_requests || !self.lets_files_expire() {
            return;
        }
        if let Err(error) = self.fetch_judge_lists().await {
            return tracing::warn!(%error, "cannot find the judges of unfinished work");
        }
        let _turn = self.removal_turn.write().await;
        // A new leader may not have applied the tags that its predecessor has acknowledged.
        if let Err(error) = self.node.read_barrier().await {
            return tracing::debug!(%error, "no leader can decide which files have expired");
        }
        let jobs = match self.read_local(Self::expired_jobs).await {
            Ok(jobs) => jobs,
            Err(error) => return tracing::warn!(%error, "cannot find the files that have expired"),
        };
        let now_ms = self.clock.now_ms();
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
        let commands = self.present_state().expired_saves(self.clock.now_ms());
        for command in commands {
            if let Err(error) = self.propose(&command).await {
                return tracing::warn!(%error, "cannot remove expired checkpoints");
            }
        }
    }

    /// Removes servers that ended long ago. They have no result, and no user who would remove them.
    pub(crate) async fn remove_old_servers(&self) {
        let state = self.present_state();
        let is_old = |job: &&Job| job.ended_ms.is_some_and(|at| state.age_ms(at) > SERVER_KEPT_MS);
        let jobs: BTreeSet<_> = state.servers().filter(is_old).map(|job| job.id).collect();
        if !jobs.is_empty()
            && let Err(error) = self.propose(&Command::RemoveJobs { jobs }).await
        {
            tracing::warn!(%error, "cannot remove old servers");
        }
    }
}
