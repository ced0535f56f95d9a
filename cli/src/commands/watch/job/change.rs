//! One change applied to several jobs.

use fleetune_proto::ClientError;
use fleetune_shared::view::{JobSummary, JobView};
use fleetune_shared::{JobId, job_ranges};

use crate::Failure;
use crate::output::Output;

/// Changes jobs in order. An error says which were changed and which were not.
pub(super) async fn change_each(
    ids: &[JobId],
    change: impl AsyncFn(JobId) -> Result<JobView, ClientError>,
) -> Result<Vec<JobSummary>, Failure> {
    let mut changed = Vec::new();
    for id in ids {
        match change(*id).await {
            Ok(job) => changed.push(JobSummary::from(&job)),
            Err(mut error) => {
                let (done, left) = ids.split_at(changed.len());
                if ids.len() > 1 {
                    let done = if done.is_empty() { "none".into() } else { job_ranges(done) };
                    error.message += &format!(" (done: {done}; not done: {})", job_ranges(left));
                }
                return Err(error.into());
            }
        }
    }
    Ok(changed)
}

/// Names the jobs that had ended before they could be changed. That is no error: a script cannot
/// know whether its job has just ended.
pub(super) fn note_ended<'a>(
    outcome: &str,
    ended: impl IntoIterator<Item = &'a JobSummary>,
    output: &Output,
) {
    let ended: Vec<_> = ended.into_iter().collect();
    let message = match ended.as_slice() {
        [] => return,
        [job] => format!("job {} has already ended ({})", job.id, job.phase.as_str()),
        _ => format!("jobs {} have already ended", job_ranges(ended.iter().map(|job| &job.id))),
    };
    output.note(&format!("{outcome}: {message}"));
}
