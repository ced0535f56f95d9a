//! Expiry of stored files. One rule gives both the date that a job shows and its removal.

pub mod judges;

use std::collections::BTreeSet;

use fleetune_shared::JobId;
use fleetune_shared::view::JobRetention;

use crate::serving::in_use::ModelsInUse;
use crate::serving::model::ModelOrigin;
use crate::state::kept_tags::KeptTags;
use crate::state::transitions::removal::in_use::{Holder, ends_of_need_ms};
use crate::state::{Job, Phase, State};
use judges::JudgesInUse;

/// Rules of retention, with the fleet at one moment. Ages are those of [`State::age_ms`].
pub struct Retention {
    /// The fleet, with its clock at that moment.
    pub state: State,
    /// Age at which the files of any job expire.
    pub results_ms: Option<u64>,
    /// Age at which those of a pruned trial do, if that is sooner.
    pub pruned_ms: Option<u64>,
    /// Tags that protect a job.
    pub tags: KeptTags,
    /// Judges of the unfinished work in `state`.
    pub judges: JudgesInUse,
    /// Requests for results. The age of a result counts from its last one.
    pub served: ModelsInUse,
}

impl Retention {
    /// Returns when the files of a job expire, or what keeps them. It is `None` if the job has not
    /// ended, has no files, or no age applies to it.
    #[must_use]
    pub fn of(&self, job: &Job) -> Option<JobRetention> {
        self.decide(job, &self.state.holders_of(job))
    }

    /// Returns the jobs whose date has passed.
    #[must_use]
    pub fn expired(&self) -> BTreeSet<JobId> {
        let held = self.state.held_results(|_| true);
        let is_expired = |job: &&Job| {
            let holders = held.get(&job.id).map(Vec::as_slice).unwrap_or_default();
            let expires_ms = self.decide(job, holders).and_then(|it| it.expires_ms);
            expires_ms.is_some_and(|ms| ms < self.state.clock_ms())
        };
        self.state.jobs().filter(is_expired).map(|job| job.id).collect()
    }

    fn decide(&self, job: &Job, holders: &[Holder<'_>]) -> Option<JobRetention> {
        let model = ModelOrigin::Job(job.id);
        let ages_ms = ends_of_need_ms(job, holders)?.into_iter().map(|ms| self.state.age_ms(ms));
        let age_ms = ages_ms.chain(self.served.idle_ms.get(&model).copied()).min()?;
        let pruned_ms = self.pruned_ms.filter(|_| matches!(job.phase, Phase::Pruned { .. }));
        let kept_ms = self.results_ms.into_iter().chain(pruned_ms).min()?;
        let tag = self.tags.among(&job.annotation.tags).map(|tag| format!("the tag `{tag}`"));
        let kept_by = tag
            .or_else(|| holders.iter().find(|it| it.ended_ms().is_none()).map(ToString::to_string))
            .or_else(|| self.judges.user_of(job))
            .or_else(|| self.served.is_served(&self.state, &model).then(|| "a server".into()));
        let date_ms = self.state.clock_ms().saturating_add(kept_ms).saturating_sub(age_ms);
        Some(JobRetention {
            expires_ms: kept_by.is_none().then_some(date_ms),
            kept_by,
            keep_tags: self.tags.tags().into_iter().map(str::to_owned).collect(),
        })
    }
}
