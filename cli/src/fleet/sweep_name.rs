//! Selection of a sweep or a pipeline by its name, or as `last`.

use fleetune_proto::Client;
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::internal::{GroupKind, Importances, JobLine, NameQuery};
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
    let kind = GroupKind::Sweep;
    if let Some(found) = find(client, kind, name, output).await? {
        return Ok(found);
    }
    let reference = name.parse::<JobRef>();
    match reference.as_ref().map(|it| (it.target(), it.weights())) {
        Ok((JobLookup::Sweep(rest), None)) => {
            find(client, kind, rest, output).await?.map_or_else(|| unknown(kind, rest), Ok)
        }
        _ => unknown(kind, name),
    }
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
        client.views().sweep(&name, Importances::Omitted).await?;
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
    let kind = GroupKind::Pipeline;
    find(client, kind, name, output).await?.map_or_else(|| unknown(kind, name), Ok)
}

/// Asks the coordinator for a name or for `last`, and points out a later submission under the same
/// name.
async fn find(
    client: &Client,
    kind: GroupKind,
    name: &str,
    output: &Output,
) -> Result<Option<String>, Failure> {
    // Without logins, the coordinator does not know the caller.
    let user = (!client.is_identified()).then(own_user);
    let query = NameQuery { kind, name: name.to_owned(), user };
    let Some(found) = client.views().find_name(&query).await? else { return Ok(None) };
    if let Some(newer) = found.newer {
        let kind = kind.as_str();
        output.note(&sanitize_line(&format!(
            "this is the first {kind} named `{name}`; the newest is `{newer}`"
        )));
    }
    Ok(Some(found.name))
}

/// Refuses `last` if it means nothing. The request that uses any other unknown name reports it.
fn unknown(kind: GroupKind, name: &str) -> Result<String, Failure> {
    if name != JobRef::LAST {
        return Ok(name.to_owned());
    }
    let kind = kind.as_str();
    Err(Failure::new("not_found", format!("no {kind} of yours has begun"))
        .hint(format!("`fleetune {kind} list` lists all by name")))
}
