//! Lists and names of sweeps and pipelines. Their cost does not depend on how many are stored.

use fleetune_shared::view_query::{
    Candidates, FoundName, GroupFilter, GroupKind, GroupPage, GroupPosition, NameQuery,
};
use fleetune_shared::{JobId, JobRef};

use crate::serving::{self, Reader};
use crate::state::{Job, Phase, State, Sweep};

/// Counts the evaluations of some jobs that have ended.
pub fn ended_evaluations(state: &State, jobs: impl Iterator<Item = JobId>) -> usize {
    let evaluations = jobs.flat_map(|job| state.lists().evaluations_of(job));
    evaluations.filter(|id| state.job(*id).is_some_and(Job::is_final)).count()
}

/// Returns the names on one page of a list, newest first: at most `page_max`.
#[must_use]
pub fn page(
    state: &State,
    kind: GroupKind,
    filter: &GroupFilter,
    page_max: usize,
) -> GroupPage<String> {
    let index = state.groups(kind);
    let matching = if filter.unfinished { &index.unfinished } else { &index.all };
    let limit = filter.limit.map_or(page_max, |limit| page_max.min(limit as usize));
    let end = filter.after.clone().unwrap_or((u64::MAX, String::new()));
    let mut older = matching.range(..end).rev();
    let listed: Vec<&GroupPosition> = older.by_ref().take(limit).collect();
    let next = older.next().and(listed.last().copied()).cloned();
    let groups = listed.into_iter().map(|(_, name)| name.clone()).collect();
    GroupPage { groups, total: matching.len() as u64, next }
}

/// Returns whether a pipeline was stopped and has not ended yet.
#[must_use]
pub fn is_stopping_pipeline(state: &State, name: &str) -> bool {
    state.is_stopping_pipeline(name)
}

/// Returns the name of the pipeline that has started a job. A pipeline that reuses the job does not count.
#[must_use]
pub fn pipeline_of(state: &State, job: JobId) -> Option<&str> {
    Some(&state.pipeline_of(state.job(job)?)?.spec.name)
}

/// Returns the names of the sweeps that have not ended and of the last that has, newest first.
#[must_use]
pub fn recent_sweeps(state: &State) -> Vec<&str> {
    let index = state.groups(GroupKind::Sweep);
    let mut recent = Vec::from_iter(index.unfinished.iter().chain(index.last_ended()));
    recent.sort_unstable();
    recent.into_iter().rev().map(|(_, name)| name.as_str()).collect()
}

/// Iterates over the sweeps that have ended at this time or later.
pub fn sweeps_ended_since(state: &State, since_ms: u64) -> impl Iterator<Item = &Sweep> {
    state.groups(GroupKind::Sweep).ended_since(since_ms).filter_map(|name| state.sweep(name))
}

/// Returns the newest group of a name, or else the reader's newest for `last`.
#[must_use]
pub fn find(state: &State, reader: &dyn Reader, query: &NameQuery) -> Option<FoundName> {
    let user = reader.name().or(query.user.as_deref());
    let named = state.named_group(query.kind, &query.name, user);
    if named.is_some() || query.name != JobRef::LAST {
        return named;
    }
    let name = state.groups(query.kind).newest_of(user).next()?;
    Some(FoundName { name: name.to_owned(), earlier: None })
}

/// Returns the newest job of the reader's last submission.
#[must_use]
pub fn last_job(state: &State, reader: &dyn Reader, among: Candidates) -> Option<JobId> {
    serving::last_job(state, reader, |job| among.include(job.spec.kind())).map(|job| job.id)
}

/// Returns whether a job has trained a trial that a later job has resumed or trained again. A comparison of the
/// sweep would count that trial twice. A failed job has no scores, and is never replaced in this sense.
#[must_use]
pub fn is_replaced_trial(state: &State, id: JobId) -> bool {
    let Some(job) = state.job(id).filter(|job| job.phase != Phase::Failed) else { return false };
    let sweep = job.spec.sweep.as_deref().and_then(|name| state.sweep(name));
    let trial = sweep.zip(job.trial).and_then(|(sweep, it)| sweep.trials.get(it.number as usize));
    trial.and_then(|trial| trial.job).is_some_and(|current| current != id)
}
