//! Lists of jobs whose JSON has all details of each job that the user may read.

use std::collections::BTreeMap;

use fleetune_proto::Client;
use fleetune_shared::JobId;
use fleetune_shared::view::{JobFilter, JobSummary, JobView};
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
    let jobs: Vec<Value> = detailed(client, jobs).await?.collect();
    // Only a job's recipe tells a text of digits from a number.
    for trial in json["trials"].as_array_mut().into_iter().flatten() {
        let job = jobs.iter().find(|job| job["id"] == trial["job"]);
        if let Some(values) = job.and_then(|job| job.get("sweep_values")) {
            trial["typed_values"] = values.clone();
        }
    }
    json["jobs"] = jobs.into();
    Ok(json)
}

/// Returns the line that a job has in lists; `None` if it was removed.
pub(crate) async fn listed_job(client: &Client, id: JobId) -> Result<Option<JobSummary>, Failure> {
    let after = Some(JobId(id.0.saturating_add(1)));
    let page = client.jobs(JobFilter { after, limit: Some(1), ..JobFilter::default() }).await?;
    Ok(page.jobs.into_iter().find(|job| job.id == id))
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
