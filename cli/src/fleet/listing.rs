//! Lists of jobs by user, name and tag, also from a coordinator that ignores these filters.

use fleetune_proto::Client;
use fleetune_shared::view::{JobFilter, JobPage, JobSummary};

use crate::Failure;

/// Returns the jobs that pass a filter, newest first. If the reply has another job, the coordinator
/// is of an earlier release: its whole list is then filtered here.
pub(crate) async fn matching_jobs(client: &Client, filter: JobFilter) -> Result<JobPage, Failure> {
    let page = client.jobs(filter.clone()).await?;
    if page.jobs.iter().all(|job| passes(&filter, job)) {
        return Ok(page);
    }
    if page.next.is_none() {
        return Ok(page_of(page.jobs, &filter, |_| true));
    }
    jobs_where(client, filter, |_| true).await
}

/// Returns the jobs that pass a filter and a condition that the coordinator lacks, newest first.
/// It downloads the filter's whole list.
pub(crate) async fn jobs_where(
    client: &Client,
    filter: JobFilter,
    condition: impl Fn(&JobSummary) -> bool,
) -> Result<JobPage, Failure> {
    let all = client.jobs(JobFilter { limit: None, ..filter.clone() }).await?;
    Ok(page_of(all.jobs, &filter, condition))
}

fn page_of(
    mut jobs: Vec<JobSummary>,
    filter: &JobFilter,
    condition: impl Fn(&JobSummary) -> bool,
) -> JobPage {
    let total = keep_first(&mut jobs, filter.limit, |job| passes(filter, job) && condition(job));
    let next = jobs.last().map(|job| job.id).filter(|_| (jobs.len() as u64) < total);
    JobPage { jobs, total, next }
}

/// Keeps the first `limit` items that meet a condition, and returns the number of all that do.
pub(super) fn keep_first<T>(
    items: &mut Vec<T>,
    limit: Option<u32>,
    condition: impl Fn(&T) -> bool,
) -> u64 {
    items.retain(condition);
    let total = items.len() as u64;
    items.truncate(limit.map_or(usize::MAX, |limit| limit as usize));
    total
}

fn passes(filter: &JobFilter, job: &JobSummary) -> bool {
    filter.user.as_ref().is_none_or(|user| *user == job.user)
        && filter.name.as_ref().is_none_or(|name| *name == job.name)
        && job.annotation.has_tags(&filter.tags)
}
