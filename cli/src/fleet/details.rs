//! Lists of jobs whose JSON has all details of each job that the user may read.

use std::collections::BTreeMap;

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::JobId;
use fleetune_shared::view::{JobSummary, JobView};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::Failure;
use crate::output::{JobList, Mode, Output, Show, SweepTable, add_details, job_line};

/// Prints a list of jobs.
pub(crate) async fn show_jobs(
    client: &Client,
    jobs: &[JobSummary],
    output: &Output,
) -> Result<(), Failure> {
    if output.mode != Mode::Json {
        return output.show(&JobList::new(jobs));
    }
    output.json_list(detailed(client, jobs.iter().collect()).await?)
}

/// Prints a sweep with its jobs.
pub(crate) async fn show_sweep(
    client: &Client,
    sweep: &SweepTable,
    output: &Output,
) -> Result<(), Failure> {
    if output.mode != Mode::Json {
        return output.show(sweep);
    }
    output.json(sweep_json(client, sweep).await?)
}

/// Returns the JSON of a sweep with its jobs.
pub(crate) async fn sweep_json(client: &Client, sweep: &SweepTable) -> Result<Value, Failure> {
    let mut json = sweep.json();
    json["jobs"] = detailed(client, sweep.jobs().collect()).await?.collect();
    Ok(json)
}

async fn detailed(
    client: &Client,
    jobs: Vec<&JobSummary>,
) -> Result<impl Iterator<Item = Value>, Failure> {
    let details = readable(client, &jobs).await?;
    let details: BTreeMap<JobId, JobView> = details.into_iter().map(|job| (job.id, job)).collect();
    Ok(jobs.into_iter().map(move |job| {
        let mut line = job_line(job);
        if let Some(details) = details.get(&job.id) {
            add_details(&mut line, details);
        }
        line
    }))
}

/// Number of requests that are sent together.
const REQUESTS_AT_ONCE: usize = 64;

/// Fetches jobs, without those that were removed. After a refusal it asks for no more jobs of that
/// owner, because each refusal is a line in the audit log.
async fn readable(client: &Client, jobs: &[&JobSummary]) -> Result<Vec<JobView>, Failure> {
    let mut by_owner: BTreeMap<&str, Vec<JobId>> = BTreeMap::new();
    for job in jobs {
        by_owner.entry(&job.user).or_default().push(job.id);
    }
    let mut found = Vec::new();
    'owners: for ids in by_owner.values() {
        let (first, rest) = ids.split_at(1);
        for ids in std::iter::once(first).chain(rest.chunks(REQUESTS_AT_ONCE)) {
            let request = |&id| {
                let client = client.clone();
                async move { client.job(id).await }
            };
            for reply in ids.iter().map(request).collect::<JoinSet<_>>().join_all().await {
                match reply {
                    Ok(job) => found.push(job),
                    Err(error) if error.code == ErrorCode::NotFound => {}
                    Err(error) if error.code == ErrorCode::Denied => continue 'owners,
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
    Ok(found)
}
