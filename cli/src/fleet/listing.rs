//! Lists of jobs by user, name and tag, also from a coordinator that ignores these filters.

use fleetune_proto::Client;
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::internal::{JobLine, LinePage};
use fleetune_shared::view::JobFilter;

use crate::Failure;

/// Returns the jobs that pass a filter, newest first. If the reply has another job, the coordinator
/// is of an earlier release: its whole list is then filtered here.
pub(crate) async fn matching_jobs(client: &Client, filter: JobFilter) -> Result<LinePage, Failure> {
    let page = client.views().jobs(filter.clone()).await?;
    if page.jobs.iter().all(|job| passes(&filter, job)) {
        return Ok(page);
    }
    let mut jobs = match page.next {
        Some(_) => client.views().jobs(JobFilter { limit: None, ..filter.clone() }).await?.jobs,
        None => page.jobs,
    };
    jobs.retain(|job| passes(&filter, job));
    let total = jobs.len() as u64;
    jobs.truncate(filter.limit.map_or(usize::MAX, |limit| limit as usize));
    let next = jobs.last().map(|job| job.id).filter(|_| (jobs.len() as u64) < total);
    Ok(LinePage { jobs, total, next })
}

fn passes(filter: &JobFilter, job: &JobLine) -> bool {
    filter.user.as_ref().is_none_or(|user| *user == job.user)
        && filter.name.as_ref().is_none_or(|name| *name == job.name)
        && job.annotation.has_tags(&filter.tags)
}
