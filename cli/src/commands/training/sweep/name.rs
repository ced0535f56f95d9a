//! Selection of a sweep or a pipeline by its name, or as `last`.

use fleetune_proto::Client;
use fleetune_shared::view::JobFilter;

use crate::Failure;
use crate::fleet::own_user;
use crate::output::{Output, sanitize_line};

/// Returns the name of the sweep that a user means.
pub(crate) async fn sweep_name(
    client: &Client,
    name: &str,
    output: &Output,
) -> Result<String, Failure> {
    let all = client.sweeps().await?.into_iter().map(|it| (it.name, it.user));
    resolve(client, "sweep", &all.collect::<Vec<_>>(), name, output).await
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
    } else if name == "last" {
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
    Ok(client.jobs(own).await?.jobs.pop().map(|job| job.user))
}
