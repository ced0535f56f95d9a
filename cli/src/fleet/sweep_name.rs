//! Selection of a sweep or a pipeline by its name, or as `last`.

use fleetune_proto::Client;
use fleetune_shared::view::{JobFilter, JobSummary};
use fleetune_shared::view_query::{FoundName, GroupKind, Importances};
use fleetune_shared::{JobLookup, JobRef};

use super::meaning::group_note;
use super::resolver::{find_group, group_or_name, tell};
use crate::Failure;

/// Returns the sweep that a user means, with or without `sweep:`. An unknown name is kept.
pub(super) async fn find_sweep(client: &Client, name: &str) -> Result<FoundName, Failure> {
    let kind = GroupKind::Sweep;
    if let Some(found) = find_group(client, kind, name).await? {
        return Ok(found);
    }
    let reference = name.parse::<JobRef>();
    match reference.as_ref().map(|it| (it.target(), it.weights())) {
        Ok((JobLookup::Sweep(rest), None)) => group_or_name(client, kind, rest).await,
        _ => Ok(FoundName { name: name.to_owned(), earlier: None }),
    }
}

/// Returns the name that [`find_sweep`] finds, and points out an earlier sweep of that name.
pub(crate) async fn sweep_name(client: &Client, name: &str) -> Result<String, Failure> {
    Ok(announced(GroupKind::Sweep, name, find_sweep(client, name).await?))
}

/// As [`sweep_name`], with the sweep's jobs, oldest first. Refuses an unknown sweep.
pub(crate) async fn sweep_jobs(
    client: &Client,
    name: &str,
) -> Result<(String, Vec<JobSummary>), Failure> {
    let name = sweep_name(client, name).await?;
    let jobs = stored_sweep_jobs(client, &name).await?;
    Ok((name, jobs))
}

/// Returns the jobs of the sweep that is stored under a name, oldest first. Refuses an unknown sweep.
pub(crate) async fn stored_sweep_jobs(
    client: &Client,
    name: &str,
) -> Result<Vec<JobSummary>, Failure> {
    let filter = JobFilter { sweep: Some(name.to_owned()), ..JobFilter::default() };
    let mut jobs = client.jobs(filter).await?.jobs;
    // A sweep that a client submitted as a list of jobs is only a name on them.
    if jobs.is_empty() {
        client.sweep_with(name, Importances::Omitted).await?;
    }
    jobs.reverse();
    Ok(jobs)
}

/// Returns the name of the pipeline that a user means, and points out an earlier one of that name.
pub(crate) async fn pipeline_name(client: &Client, name: &str) -> Result<String, Failure> {
    let kind = GroupKind::Pipeline;
    Ok(announced(kind, name, group_or_name(client, kind, name).await?))
}

fn announced(kind: GroupKind, typed: &str, found: FoundName) -> String {
    if let Some(note) = group_note(kind, typed, &found) {
        tell(&note);
    }
    found.name
}
