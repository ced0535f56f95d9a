//! Warnings about a submitted job that its user's limits will hold back.

use fleetune_proto::{Client, ClientError};
use fleetune_shared::{JobId, JobLimit};

use crate::output::{Output, limit_warning, loop_limit_warning, sanitize_line};

/// Warns if a job may reach its time limit, or cannot get a GPU at all. The job is
/// queued already, so an error is only a note.
pub(crate) async fn warn_of_limits(client: &Client, job: JobId, is_loop: bool, output: &Output) {
    let warning = |limit: &JobLimit| {
        if is_loop { loop_limit_warning(job, limit) } else { limit_warning(limit) }
    };
    match limits_of(client, job).await {
        Ok(limits) => limits.iter().filter_map(warning).for_each(|it| output.warn(&it)),
        Err(error) => {
            output.note(&sanitize_line(&format!("cannot tell the limits of job {job}: {error}")));
        }
    }
}

async fn limits_of(client: &Client, job: JobId) -> Result<Vec<JobLimit>, ClientError> {
    let limits = client.limits().await?;
    // An explanation costs a forecast of the whole queue.
    if limits.default.is_empty() && limits.users.iter().all(|row| row.own.is_empty()) {
        return Ok(Vec::new());
    }
    Ok(client.explain(job).await?.limits)
}
