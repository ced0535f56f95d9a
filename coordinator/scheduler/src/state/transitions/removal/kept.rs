//! Jobs that a tag protects. Their inputs stay with them, because those are among their files.

use std::collections::BTreeSet;

use fleetune_shared::{JobId, JobSelection, Removal, job_ranges};

use crate::state::effect::{Outcome, done};
use crate::state::kept_tags::KeptTags;
use crate::state::{Refusal, State};

impl State {
    pub(in crate::state) fn keep_tags(&mut self, tags: KeptTags) -> Outcome {
        self.kept_tags = tags;
        done(Vec::new())
    }
}

impl KeptTags {
    /// Returns the tags that the log has.
    #[must_use]
    pub fn of(state: &State) -> &Self {
        &state.kept_tags
    }

    fn protecting(&self, state: &State, job: JobId) -> Option<&str> {
        self.among(&state.job(job)?.annotation.tags)
    }

    /// Returns a planned removal without the protected jobs, and those jobs.
    ///
    /// # Errors
    /// [`Refusal::Limit`] if the selection names one of them by its number.
    pub fn spare(
        &self,
        state: &State,
        selection: &JobSelection,
        planned: Removal,
    ) -> Result<(Removal, BTreeSet<JobId>), Refusal> {
        let (kept, jobs): (BTreeSet<JobId>, BTreeSet<JobId>) =
            planned.jobs.iter().partition(|job| self.protecting(state, **job).is_some());
        if kept.is_empty() {
            return Ok((planned, kept));
        }
        let named: Vec<JobId> = kept.intersection(&selection.jobs).copied().collect();
        if let Some(tag) = named.first().and_then(|job| self.protecting(state, *job)) {
            let has_tag = |job: &&JobId| self.protecting(state, **job) == Some(tag);
            let jobs = job_ranges(named.iter().filter(has_tag));
            return Err(Refusal::Limit(format!(
                "the coordinator keeps jobs with the tag `{tag}`, nothing was removed; leave out \
                 {jobs}, or first take the tag off with `fleetune job tag JOB --remove {tag}`"
            )));
        }
        Ok((Removal { bytes_freed: state.bytes_stored_only_for(&jobs), jobs }, kept))
    }

    /// Adds the tags of the log that no coordinator names any more, while a job with files has them.
    /// So a start that lacks an option exposes nothing.
    #[must_use]
    pub fn with_tags_in_use(self, state: &State) -> Self {
        let has_files = |id: &JobId| state.job(*id).is_some_and(|job| job.files().next().is_some());
        self.with_dropped(&state.kept_tags, |tag| state.lists().tagged(tag).iter().any(has_files))
    }
}
