//! Warnings about a submitted job that its user's limits will hold back.

use fleetune_proto::{Client, ClientError};
use fleetune_shared::JobId;

use crate::output::{Output, limit_warning, sanitize_line};

/// Warns if a job is expected to reach its time limit, or cannot get a GPU at all. The job is
/// queued already, so an error is only a note.
pub(crate) async fn warn_of_limits(client: &Client, job: JobId, output: &Output) {
    match warnings(client, job).await {
        Ok(warnings) => warnings.iter().for_each(|it| output.warn(it)),
        Err(error) => {
            output.note(&sanitize_line(&format!("cannot tell the limits of job {job}: {error}")));
        }
    }
}

async fn warnings(client: &Client, job: JobId) -> Result<Vec<String>, ClientError> {
    let limits = client.limits().await?.unwrap_or_default();
    // An explanation costs a forecast of the whole queue.
    if limits.default.is_empty() && limits.users.iter().all(|row| row.own.is_empty()) {
        return Ok(Vec::new());
    }
    Ok(client.explain(job).await?.limits.iter().filter_map(limit_warning).collect())
}
