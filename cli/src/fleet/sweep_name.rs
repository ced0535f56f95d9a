//! Selection of a sweep or a pipeline by its name, or as `last`.

use fleetune_proto::Client;
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::internal::JobLine;
use fleetune_shared::view::JobFilter;
use fleetune_shared::{JobLookup, JobRef};

use super::user::own_user;
use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Returns the name of the sweep that a user means, with or without `sweep:`.
pub(crate) async fn sweep_name(
    client: &Client,
    name: &str,
    output: &Output,
) -> Result<String, Failure> {
    let all = client.sweeps().await?.into_iter().map(|it| (it.name, it.user));
    let (all, reference) = (all.collect::<Vec<_>>(), name.parse::<JobRef>());
    let name = match reference.as_ref().map(|it| (it.target(), it.weights())) {
        Ok((JobLookup::Sweep(rest), None)) if all.iter().all(|(known, _)| known != name) => rest,
        _ => name,
    };
    resolve(client, "sweep", &all, name, output).await
}

/// As [`sweep_name`], with the sweep's jobs, oldest first. Refuses an unknown sweep.
pub(crate) async fn sweep_jobs(
    client: &Client,
    name: &str,
    output: &Output,
) -> Result<(String, Vec<JobLine>), Failure> {
    let name = sweep_name(client, name, output).await?;
    let filter = JobFilter { sweep: Some(name.clone()), ..JobFilter::default() };
    let mut jobs = client.views().jobs(filter).await?.jobs;
    // A sweep that a client submitted as a list of jobs is only a name on them.
    if jobs.is_empty() {
        client.sweep(&name).await?;
    }
    jobs.reverse();
    Ok((name, jobs))
}

/// Returns the name of the pipeline that a user means.
pub(crate) async fn pipeline_name(
    client: &Client,
    name: &str,
    output: &Output,
) -> Result<String, Failure> {
    let all = client.pipelines().await?.into_iter().map(|it| (it.name, it.user));
    resolve(client, "pipeline", &all.collect::<Vec<_>>(), name, output).await
}

/// Replaces `last`, and points out a later submission under the same name. `all` has names and
/// owners, newest first.
async fn resolve(
    client: &Client,
    kind: &str,
    all: &[(String, String)],
    name: &str,
    output: &Output,
) -> Result<String, Failure> {
    if let Some(index) = all.iter().position(|(known, _)| known == name) {
        if let Some((newer, _)) = all[..index].iter().find(|(other, _)| is_numbered(other, name)) {
            output.note(&sanitize_line(&format!(
                "this is the first {kind} named `{name}`; the newest is `{newer}`"
            )));
        }
    } else if name == JobRef::LAST {
        let user = caller(client).await?;
        let own = all.iter().find(|(_, owner)| Some(owner) == user.as_ref());
        return own.map(|(name, _)| name.clone()).ok_or_else(|| {
            Failure::new("not_found", format!("no {kind} of yours has begun"))
                .hint(format!("`fleetune {kind} list` lists all by name"))
        });
    }
    Ok(name.to_owned())
}

/// Returns whether `other` is `name` with the number that the coordinator appends to a taken name.
fn is_numbered(other: &str, name: &str) -> bool {
    other.rsplit_once('-').is_some_and(|(start, end)| start == name && end.parse::<u64>().is_ok())
}

/// Returns the caller's name. A token does not hold it, but the jobs of its user do.
async fn caller(client: &Client) -> Result<Option<String>, Failure> {
    if !client.is_identified() {
        return Ok(Some(own_user()));
    }
    let own = JobFilter { limit: Some(1), own: true, ..JobFilter::default() };
    Ok(client.views().jobs(own).await?.jobs.pop().map(|job| job.into_released().user))
}
