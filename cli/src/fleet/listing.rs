//! Lists that the client filters further.

use fleetune_proto::Client;
use fleetune_shared::view::{JobFilter, JobPage, JobSummary};

use crate::Failure;

/// Returns the jobs that pass a filter and a condition that the coordinator lacks, newest first.
/// It downloads the filter's whole list.
pub(crate) async fn jobs_where(
    client: &Client,
    filter: JobFilter,
    condition: impl Fn(&JobSummary) -> bool,
) -> Result<JobPage, Failure> {
    let mut jobs = client.jobs(JobFilter { limit: None, ..filter.clone() }).await?.jobs;
    let total = keep_first(&mut jobs, filter.limit, condition);
    let next = jobs.last().map(|job| job.id).filter(|_| (jobs.len() as u64) < total);
    Ok(JobPage { jobs, total, next })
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
