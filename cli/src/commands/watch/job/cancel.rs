//! `fleetune job cancel`.

use clap::Args;
use fleetune_shared::view::JobPhase;

use super::change::{change_each, note_ended};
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
        let cancel = async |id| {
            let job = client.cancel(id).await?;
            if let (JobPhase::Cancelled, Some(checkpoint)) = (job.phase, &job.checkpoint) {
                context.output.note(&format!(
                    "job {id} keeps its checkpoint of step {}, for `fleetune job resume {id}` and \
                     `fleetune adapters pull {id}`",
                    checkpoint.step
                ));
            }
            Ok(job)
        };
        let cancelled = change_each(&ids, cancel).await?;
        let (done, ended): (Vec<_>, Vec<_>) =
            cancelled.iter().partition(|job| job.phase == JobPhase::Cancelled);
        if done.iter().any(|job| job.kind == "train" && job.steps.or(job.checkpoint_step).is_some())
        {
            context.output.note(
                "steps after the last checkpoint are lost; `fleetune job stop` saves them and makes a result",
            );
        }
        note_ended("not cancelled", ended, &context.output);
        show_jobs(&client, &cancelled, &context.output).await
    }
}
