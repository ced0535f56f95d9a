//! Paged lists of jobs. The cost of a page depends on its length, not on the number of jobs.
//! A filter by sweep, name or tag visits the jobs that have it, a condition on results all results,
//! and one on data or base all jobs.
//!
//! The last steps of running jobs are not replicated: the caller adds them.

use std::collections::BTreeSet;

use fleetune_shared::registry::tensors_of_role;
use fleetune_shared::result_filter::ResultKind;
use fleetune_shared::view::{JobFilter, JobPage, JobPhase, JobSummary, JobView};
use fleetune_shared::{Artifact, InputRole, JobId};
use imbl::OrdSet;

use crate::Liveness;
use crate::explain::ExplainContext;
use crate::state::registry::Registry;
use crate::state::{Job, Phase, State};
use crate::view::{listed, result, summary, whole};

/// Maximum number of jobs on a page.
const PAGE_JOBS_MAX: usize = 2_000;
/// Size after which a page ends, in bytes. The job that exceeds it is still on the page.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// Returns one page of the jobs that pass a filter, newest first.
/// Tags, data and bases are private, so they match only jobs that the reader `can_read`.
#[must_use]
pub fn page(
    state: &State,
    liveness: &Liveness,
    filter: &JobFilter,
    can_read: &dyn Fn(&Job) -> bool,
) -> JobPage {
    let limit = filter.limit.map_or(PAGE_JOBS_MAX, |limit| PAGE_JOBS_MAX.min(limit as usize));
    // One extra job shows whether there is another page.
    let (ids, total) = newest(&matching(state, filter, can_read), filter, limit + 1);
    let context = ExplainContext::new(state, liveness);
    let (mut jobs, mut bytes) = (Vec::new(), 0);
    for job in ids.iter().take(limit).filter_map(|id| state.job(*id)) {
        let mut line = listed(&context, job);
        if filter.results {
            (line.artifact, line.lineage) = result(job);
        }
        bytes += bytes_of(&line);
        jobs.push(line);
        if bytes > PAGE_BYTES_MAX {
            break;
        }
    }
    let next = jobs.last().map(|job| job.id).filter(|_| jobs.len() < ids.len());
    JobPage { jobs, total, next }
}

/// Takes as many of `jobs` as fit on a page, and returns them with all details.
pub fn whole_page<'a>(
    state: &State,
    liveness: &Liveness,
    jobs: impl Iterator<Item = &'a Job>,
) -> Vec<JobView> {
    /// Approximate size of a file's name and hash.
    const FILE_BYTES: usize = 128;
    let context = ExplainContext::new(state, liveness);
    let (mut page, mut bytes) = (Vec::new(), 0);
    for job in jobs.take(PAGE_JOBS_MAX) {
        let view = whole(&context, job);
        bytes += view.recipe_json.len() + FILE_BYTES * job.files().count();
        page.push(view);
        if bytes > PAGE_BYTES_MAX {
            break;
        }
    }
    page
}

/// Returns the first waiting jobs, in scheduling order.
#[must_use]
pub fn queue(state: &State, liveness: &Liveness, limit: u32) -> JobPage {
    let context = ExplainContext::new(state, liveness);
    let limit = PAGE_JOBS_MAX.min(limit as usize);
    let first = context.queue().iter().take(limit).filter_map(|id| state.job(*id));
    let jobs = first.map(|job| listed(&context, job)).collect();
    JobPage { jobs, total: state.in_phase(JobPhase::Queued).len() as u64, next: None }
}

/// Returns the tags of the jobs that a reader `can_read`, in order.
pub fn tags(state: &State, can_read: impl Fn(JobId) -> bool) -> Vec<&str> {
    let readable = state.lists().tags().filter(|(_, jobs)| jobs.iter().copied().any(&can_read));
    readable.map(|(tag, _)| tag.as_str()).collect()
}

/// Returns the named jobs without the reason they wait. Unknown jobs are omitted.
#[must_use]
pub fn named(state: &State, liveness: &Liveness, ids: &BTreeSet<JobId>) -> Vec<JobSummary> {
    let context = ExplainContext::new(state, liveness);
    let jobs = ids.iter().filter_map(|id| state.job(*id));
    jobs.map(|job| summary(&context, job)).collect()
}

/// Returns the newest jobs of a page, and the number of jobs that pass the filter on all pages.
fn newest(sets: &[OrdSet<JobId>], filter: &JobFilter, count: usize) -> (Vec<JobId>, u64) {
    let total = sets.iter().map(|jobs: &OrdSet<JobId>| jobs.len() as u64).sum();
    let end = filter.after.unwrap_or(JobId(u64::MAX));
    let older = sets.iter().flat_map(|jobs| jobs.range(..end).rev().take(count));
    let mut ids: Vec<JobId> = older.copied().collect();
    ids.sort_unstable_by(|a, b| b.cmp(a));
    ids.truncate(count);
    (ids, total)
}

/// Returns the jobs that pass a filter, as disjoint sets.
fn matching(
    state: &State,
    filter: &JobFilter,
    can_read: &dyn Fn(&Job) -> bool,
) -> Vec<OrdSet<JobId>> {
    let is_wanted = |phase: &JobPhase| {
        (filter.phases.is_empty() || filter.phases.contains(phase))
            && (!filter.results || *phase == JobPhase::Succeeded)
    };
    // A server is nobody's own, also where callers are not identified.
    let is_by_owner = filter.own || filter.user.is_some();
    let passes = |job: &Job| {
        is_wanted(&job.shown_phase())
            && (!filter.results || has_wanted_result(job, filter, can_read))
            && filter.name.as_ref().is_none_or(|name| job.spec.name == *name)
            && filter.user.as_ref().is_none_or(|user| job.spec.user == *user)
            && (filter.tags.is_empty() || (job.annotation.has_tags(&filter.tags) && can_read(job)))
            && (filter.made_from.is_empty() || is_made_from(state, job, filter, can_read))
            && !(is_by_owner && job.spec.kind().serves())
    };
    let passing = |id: &JobId| state.job(*id).is_some_and(passes);
    let phases = || JobPhase::ALL.into_iter().filter(is_wanted);
    match (&filter.sweep, &filter.name) {
        (Some(sweep), _) => vec![state.in_sweep(sweep).into_iter().filter(passing).collect()],
        (None, Some(name)) => vec![state.lists().named(name).filter(passing).collect()],
        (None, None) if !filter.tags.is_empty() => {
            vec![state.lists().tagged(&filter.tags[0]).into_iter().filter(passing).collect()]
        }
        (None, None) if !filter.made_from.is_empty() => {
            let passing_in = |phase: JobPhase| -> OrdSet<JobId> {
                state.listed_in(phase).into_iter().filter(passing).collect()
            };
            phases().map(passing_in).collect()
        }
        (None, None) if filter.results && (filter.shared || !filter.wanted.is_empty()) => {
            vec![state.results().into_iter().filter(passing).collect()]
        }
        (None, None) if is_by_owner => {
            let users = state.lists().of_users(filter.user.as_deref()).into_iter();
            let lists = users.flat_map(|jobs| phases().map(move |phase| (jobs, phase)));
            lists
                .map(
                    |(jobs, phase)| {
                        if filter.results { jobs.results.clone() } else { jobs.in_phase(phase) }
                    },
                )
                .collect()
        }
        (None, None) => phases()
            .map(|phase| if filter.results { state.results() } else { state.listed_in(phase) })
            .collect(),
    }
}

/// Returns whether a job is readable, and has the data and the base of a filter. A merge has those
/// of its adapter's training.
fn is_made_from(
    state: &State,
    job: &Job,
    filter: &JobFilter,
    can_read: &dyn Fn(&Job) -> bool,
) -> bool {
    if !can_read(job) {
        return false;
    }
    let passes = |job: &Job| {
        let model = job.spec.common().recipe().map(|recipe| recipe.model.as_str());
        filter.made_from.passes_job(model, job.spec.inputs())
    };
    if !job.spec.kind().merges() {
        return passes(job);
    }
    let readable = |id: Option<JobId>| state.job(id?).filter(|it| can_read(it));
    if let Some(training) = readable(job.spec.merged_from()) {
        return passes(training);
    }
    let tensors = tensors_of_role(job.spec.inputs(), InputRole::Adapter);
    let version = Registry::of(state).with_files(&tensors).map(|(_, version)| version);
    if let Some(training) = readable(version.and_then(|it| it.origin.job)) {
        return passes(training);
    }
    let data = job.removed_parents.first().map_or(&[][..], |it| &it.data);
    filter.made_from.passes_lineage(version.map(|it| it.base_name.as_str()), data)
}

/// Returns whether a job has a stored result that a filter of results lists.
fn has_wanted_result(job: &Job, filter: &JobFilter, can_read: &dyn Fn(&Job) -> bool) -> bool {
    let Phase::Succeeded { artifact, .. } = &job.phase else { return false };
    let kind = ResultKind::of(job.spec.kind(), artifact.kind);
    job.has_result()
        && filter.wanted.passes(kind, job.ended_ms)
        && (!filter.shared || can_read(job))
}

/// Estimates the encoded size of a job summary, in bytes.
fn bytes_of(job: &JobSummary) -> usize {
    const FILE_BYTES: usize = 100;
    let keys: usize = job.sweep_keys.iter().map(|(key, value)| key.len() + value.len()).sum();
    let files = |artifact: &Artifact| artifact.files.len() * FILE_BYTES;
    let message = job.failure.as_ref().map_or(0, |failure| failure.message.len());
    let tags: usize = job.annotation.tags.iter().map(String::len).sum();
    let texts = job.name.len() + tags + job.annotation.note.len();
    200 + texts + keys + message + job.artifact.as_ref().map_or(0, files)
}
