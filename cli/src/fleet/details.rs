//! Lists of jobs whose JSON has all details of each job that the user may read.

use std::collections::BTreeMap;

use fleetune_proto::Client;
use fleetune_shared::JobId;
use fleetune_shared::view::{JobSummary, JobView};
use serde_json::Value;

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
    let mut jobs: Vec<_> = sweep.jobs().collect();
    crate::compat::sort_listed_jobs(&sweep.sweep, &mut jobs);
    json["jobs"] = detailed(client, jobs).await?.collect();
    Ok(json)
}

async fn detailed(
    client: &Client,
    jobs: Vec<&JobSummary>,
) -> Result<impl Iterator<Item = Value>, Failure> {
    let ids: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
    let details = client.readable_jobs(&ids).await?;
    let details: BTreeMap<JobId, JobView> = details.into_iter().map(|job| (job.id, job)).collect();
    Ok(jobs.into_iter().map(move |job| {
        let mut line = job_line(job);
        if let Some(details) = details.get(&job.id) {
            add_details(&mut line, details);
        }
        line
    }))
}
