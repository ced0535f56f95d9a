//! Waiting for the end of several jobs.

use std::collections::HashMap;

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::ending::Ending;
use fleetune_shared::view::JobSummary;
use fleetune_shared::{JobId, job_ranges};

use super::report::require_success;
use crate::Failure;
use crate::fleet::{Awaited, LongPhases, wait};
use crate::output::{Output, Progress};

/// Waits until jobs have ended, and returns them in the order of `ids`. Returns an error as soon as
/// one of them does not exist.
pub(crate) async fn until_ended(
    client: &Client,
    ids: &[JobId],
    output: &Output,
) -> Result<Vec<JobSummary>, Failure> {
    wait(client, Awaited::Jobs, Box::pin(count_ended(client, ids, output))).await
}

/// Does the work of [`until_ended`] without the rules of a wait, for jobs that end at once.
pub(crate) async fn count_ended(
    client: &Client,
    ids: &[JobId],
    output: &Output,
) -> Result<Vec<JobSummary>, Failure> {
    let mut watch = client.watch_jobs(ids);
    let mut progress = Progress::steps(output, "waiting");
    let mut long_phases = LongPhases::new(client, output);
    let mut jobs = HashMap::new();
    while let Some(changed) = watch.next().await? {
        if let Some(id) = watch.removed().first() {
            let failure =
                Failure::new("not_found", format!("job {id} does not exist or was removed"));
            return Err(failure.hint("`fleetune job list --all` lists the jobs that exist"));
        }
        jobs.extend(changed.into_iter().map(|job| (job.id, job)));
        long_phases.show(jobs.values());
        let ended = jobs.values().filter(|job| job.phase.is_final()).count();
        progress.at(ended as u64, ids.len() as u64, "jobs have ended");
    }
    progress.clear();
    Ok(ids.iter().filter_map(|id| jobs.remove(id)).collect())
}

/// Returns an error unless all jobs have succeeded: that of `submit --wait` if only one has not.
pub(crate) async fn require_all_succeeded(
    client: &Client,
    jobs: &[JobSummary],
) -> Result<(), Failure> {
    let others = jobs.iter().filter(|job| !job.ending().is_some_and(Ending::is_success));
    let others: Vec<_> = others.map(|job| job.id).collect();
    let subject = match others[..] {
        [] => return Ok(()),
        [id] => match client.job(id).await {
            // Every user may wait for a job, but not read why it has failed.
            Err(error) if error.code == ErrorCode::Denied => "job",
            job => return require_success(&job?),
        },
        _ => "jobs",
    };
    Err(Failure::new("job_failed", format!("{subject} {} did not succeed", job_ranges(&others))))
}
