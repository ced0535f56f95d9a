//! `fleetune job priority`.

use clap::Args;

use super::change::{change_each, note_ended};
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, show_jobs};

#[derive(Debug, Args)]
pub(crate) struct Priority {
    /// Jobs: 7, 3-5, last
    // The parser asks this argument whether the next one may be negative.
    #[arg(required = true, value_name = "JOB", allow_negative_numbers = true)]
    jobs: Vec<Selector>,
    /// The new priority; a higher one goes first and may preempt running jobs
    #[arg(allow_negative_numbers = true)]
    priority: i32,
}

impl Priority {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output, priority) = (context.client()?, &context.output, self.priority);
        let ids = Selector::resolve_own(&self.jobs, &client).await?;
        let jobs = change_each(&ids, async |id| client.set_priority(id, priority).await).await?;
        note_ended("not changed", jobs.iter().filter(|job| job.phase.is_final()), output);
        for job in jobs.iter().filter(|job| !job.phase.is_final()) {
            output.note(&format!("job {} has priority {}", job.id, job.priority));
        }
        show_jobs(&client, &jobs, output).await
    }
}
