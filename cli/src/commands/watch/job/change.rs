//! One change applied to several jobs.

use fleetune_proto::ErrorCode;
use fleetune_shared::view::JobView;
use fleetune_shared::{JobId, job_ranges};

use super::selection::JobArgs;
use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Changes the jobs `ids` of `args` in order. A range passes over those that the user may not
/// change. An error says which were changed and which were not.
pub(super) async fn change_each<E: Into<Failure>>(
    args: &JobArgs,
    ids: &[JobId],
    output: &Output,
    mut change: impl AsyncFnMut(JobId) -> Result<JobView, E>,
) -> Result<Vec<JobView>, Failure> {
    let (mut changed, mut skipped) = (Vec::new(), Vec::new());
    let mut refusal = None;
    for (at, id) in ids.iter().enumerate() {
        match change(*id).await.map_err(Into::into) {
            Ok(job) => changed.push(job),
            // It stays an error if no job is left.
            Err(Failure::Error(error))
                if error.code == ErrorCode::Denied.as_str()
                    && args.has_in_range(*id)
                    && skipped.len() + 1 < ids.len() =>
            {
                skipped.push(*id);
                refusal.get_or_insert(error.message);
            }
            Err(failure) if ids.len() == 1 => return Err(failure),
            Err(failure) => {
                let done = job_ranges(changed.iter().map(|job| &job.id));
                let done = if done.is_empty() { "none" } else { &done };
                let left = job_ranges(skipped.iter().chain(&ids[at..]));
                return Err(failure.within(&format!("done: {done}; not done: {left}")));
            }
        }
    }
    if let Some(why) = refusal {
        output.note(&sanitize_line(&format!("skipped {}: {why}", job_ranges(&skipped))));
    }
    Ok(changed)
}

/// Names the jobs that had ended before they could be changed. That is no error: a script cannot
/// know whether its job has just ended.
pub(super) fn note_ended<'a>(
    outcome: &str,
    ended: impl IntoIterator<Item = &'a JobView>,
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

#[cfg(test)]
mod tests {
    use fleetune_proto::ClientError;

    use super::*;
    use crate::output::Mode;
    use crate::output::tests::views;

    #[tokio::test]
    async fn a_range_passes_over_the_jobs_of_others() {
        let run = async |text: &str, own: &[u64]| {
            let jobs = text.split(' ').map(|it| it.parse().unwrap()).collect();
            let change = async |id: JobId| match own.contains(&id.0) {
                true => {
                    let mut job = views::jobs().remove(0);
                    job.id = id;
                    Ok(job)
                }
                false => {
                    Err(ClientError { code: ErrorCode::Denied, message: "no".into(), hint: None })
                }
            };
            let (args, output) = (JobArgs { jobs, sweep: None }, Output::new(Mode::Quiet));
            match change_each(&args, &[1, 2, 3].map(JobId), &output, change).await {
                Ok(jobs) => job_ranges(jobs.iter().map(|job| &job.id)),
                Err(Failure::Error(report)) => report.message,
                Err(other) => panic!("{other:?}"),
            }
        };
        assert_eq!(run("1-3", &[1, 3]).await, "1 3");
        assert_eq!(run("1-3", &[]).await, "no (done: none; not done: 1-3)");
        assert_eq!(run("1 2 3", &[1, 3]).await, "no (done: 1; not done: 2-3)");
    }
}
