//! `fleetune job cancel`.

use clap::Args;
use fleetune_shared::job_ranges;
use fleetune_shared::view::{JobPhase, JobSummary};

use super::change::change_each;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, show_jobs};

#[derive(Debug, Args)]
pub(crate) struct Cancel {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
}

impl Cancel {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let ids = Selector::resolve_own(&self.jobs, &client).await?;
        let cancelled = change_each(&ids, async |id| client.cancel(id).await).await?;
        note_ended(&cancelled, context);
        show_jobs(&client, &cancelled, &context.output).await
    }
}

/// Names the jobs that had ended before they could be cancelled. That is no error: a script that
/// cleans up cannot know whether its job has just ended.
fn note_ended(jobs: &[JobSummary], context: &Context) {
    let ended: Vec<_> = jobs.iter().filter(|job| job.phase != JobPhase::Cancelled).collect();
    let message = match ended.as_slice() {
        [] => return,
        [job] => format!("job {} has already ended ({})", job.id, job.phase.as_str()),
        _ => format!("jobs {} have already ended", job_ranges(ended.iter().map(|job| &job.id))),
    };
    context.output.note(&format!("not cancelled: {message}"));
}
