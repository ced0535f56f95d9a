//! Paged lists of jobs. The cost of a page depends on its length, not on the number of jobs.
//!
//! The last steps of running jobs are not replicated: the caller adds them.

use std::collections::BTreeSet;

use fleetune_shared::view::{JobFilter, JobPage, JobPhase, JobSummary, JobView};
use fleetune_shared::{Artifact, JobId};
use imbl::OrdSet;

use crate::Liveness;
use crate::explain::ExplainContext;
use crate::state::{Job, State};
use crate::view::{listed, result, summary, whole};

/// Maximum number of jobs on a page.
const PAGE_JOBS_MAX: usize = 2_000;
/// Size after which a page ends, in bytes. The job that exceeds it is still on the page.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// Returns one page of the jobs that pass a filter, newest first.
#[must_use]
pub fn page(state: &State, liveness: &Liveness, filter: &JobFilter) -> JobPage {
    let limit = filter.limit.map_or(PAGE_JOBS_MAX, |limit| PAGE_JOBS_MAX.min(limit as usize));
    // One extra job shows whether there is another page.
    let (ids, total) = newest(state, filter, limit + 1);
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

/// Returns the named jobs without the reason they wait. Unknown jobs are omitted.
#[must_use]
pub fn named(state: &State, liveness: &Liveness, ids: &BTreeSet<JobId>) -> Vec<JobSummary> {
    let context = ExplainContext::new(state, liveness);
    let jobs = ids.iter().filter_map(|id| state.job(*id));
    jobs.map(|job| summary(&context, job)).collect()
}

/// Returns the newest jobs of a page, and the number of jobs that pass the filter on all pages.
fn newest(state: &State, filter: &JobFilter, count: usize) -> (Vec<JobId>, u64) {
    let phases: BTreeSet<JobPhase> = filter.phases.iter().copied().collect();
    let named = |phase: &JobPhase| phases.is_empty() || phases.contains(phase);
    let sets = match &filter.sweep {
        Some(sweep) => {
            let passes =
                |job: &Job| named(&job.phase.kind()) && (job.has_result() || !filter.results);
            let passing = |id: &JobId| state.job(*id).is_some_and(passes);
            vec![state.in_sweep(sweep).into_iter().filter(passing).collect()]
        }
        None => {
            let jobs = |phase| match phase {
                JobPhase::Succeeded if filter.results => state.results(),
                _ if filter.results => OrdSet::new(),
                phase => state.in_phase(phase),
            };
            JobPhase::ALL.into_iter().filter(named).map(jobs).collect()
        }
    };
    let sets = match (&filter.user, filter.own) {
        (None, false) => sets,
        (user, _) => {
            // A server is nobody's own, also where callers are not identified.
            let owned = |job: &Job| {
                user.as_ref().is_none_or(|it| job.spec.user == *it) && job.spec.server().is_none()
            };
            let is_own = |id: &JobId| state.job(*id).is_some_and(owned);
            let own = |jobs: OrdSet<JobId>| jobs.into_iter().filter(is_own).collect();
            sets.into_iter().map(own).collect()
        }
    };
    let total = sets.iter().map(|jobs: &OrdSet<JobId>| jobs.len() as u64).sum();
    let end = filter.after.unwrap_or(JobId(u64::MAX));
    let older = sets.iter().flat_map(|jobs| jobs.range(..end).rev().take(count));
    let mut ids: Vec<JobId> = older.copied().collect();
    ids.sort_unstable_by(|a, b| b.cmp(a));
    ids.truncate(count);
    (ids, total)
}

/// Estimates the encoded size of a job summary, in bytes.
fn bytes_of(job: &JobSummary) -> usize {
    const FILE_BYTES: usize = 100;
    let keys: usize = job.sweep_keys.iter().map(|(key, value)| key.len() + value.len()).sum();
    let files = |artifact: &Artifact| artifact.files.len() * FILE_BYTES;
    let message = job.failure.as_ref().map_or(0, |failure| failure.message.len());
    200 + job.name.len() + keys + message + job.artifact.as_ref().map_or(0, files)
}
