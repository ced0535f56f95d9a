//! Waiting for the end of several jobs.

use std::collections::HashMap;

use fleetune_proto::internal::ReadsJobs;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::internal::JobLine;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{JobId, job_ranges};

use super::report::require_success;
use crate::Failure;
use crate::output::{Output, Progress, is_aborted};

/// Waits until jobs have ended, and returns them in the order of `ids`. Returns an error as soon as
/// one of them does not exist.
pub(crate) async fn until_ended(
    client: &Client,
    ids: &[JobId],
    output: &Output,
) -> Result<Vec<JobLine>, Failure> {
    let mut watch = client.views().watch_jobs(ids);
    let mut progress = Progress::steps(output, "waiting");
    let mut jobs = HashMap::new();
    let outcome = loop {
        let changed = tokio::select! {
            changed = watch.next() => changed,
            _ = tokio::signal::ctrl_c() => {
                break Err(Failure::Interrupted(Some("the jobs continue, see `fleetune job list`".into())));
            }
        };
        let has_ended = match changed {
            Ok(Some(changed)) => {
                jobs.extend(changed.into_iter().map(|job| (job.id, job)));
                false
            }
            Ok(None) => true,
            Err(error) => break Err(error.into()),
        };
        if let Some(id) = watch.removed().first() {
            let failure =
                Failure::new("not_found", format!("job {id} does not exist or was removed"));
            break Err(failure.hint("`fleetune job list --all` lists those that do"));
        }
        if has_ended {
            break Ok(ids.iter().filter_map(|id| jobs.remove(id)).collect());
        }
        let ended = jobs.values().filter(|job: &&JobLine| job.phase.is_final()).count();
        progress.at(ended as u64, ids.len() as u64, "jobs have ended");
    };
    progress.clear();
    outcome
}

/// Returns an error unless all jobs have succeeded: that of `submit --wait` if only one has not.
pub(crate) async fn require_all_succeeded(
    client: &Client,
    jobs: &[JobLine],
) -> Result<(), Failure> {
    let others = jobs.iter().filter(|job| job.phase != JobPhase::Succeeded || is_aborted(job));
    let others: Vec<_> = others.map(|job| job.id).collect();
    let subject = match others[..] {
        [] => return Ok(()),
        [id] => match client.views().job(id).await {
            // Every user may wait for a job, but not read why it has failed.
            Err(error) if error.code == ErrorCode::Denied => "job",
            job => return require_success(&job?),
        },
        _ => "jobs",
    };
    Err(Failure::new("job_failed", format!("{subject} {} did not succeed", job_ranges(&others))))
}
