//! `fleetune job cancel`.

use clap::Args;
use fleetune_proto::ErrorCode;
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::SweepChange;
use fleetune_shared::internal::{Importances, ReleasedView};
use fleetune_shared::view::JobPhase;

use super::change::{change_each, note_ended};
use super::selection::JobArgs;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{show_jobs, sweep_name};
use crate::output::describe_cancelled;

/// Cancel jobs at once, without a result; their last checkpoints stay.
///
/// It says which checkpoint each job keeps, and names the jobs that had already ended. With
/// --sweep, it also cancels the sweep, which would otherwise begin new trials.
#[derive(Debug, Args)]
pub(crate) struct Cancel {
    #[command(flatten)]
    jobs: JobArgs,
}

impl Cancel {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let ids = self.jobs.own(&client, output, |job| !job.phase.is_final()).await?;
        if let Some(name) = &self.jobs.sweep {
            let name = sweep_name(&client, name).await?;
            let sweep = client.views().sweep(&name, Importances::Omitted).await?;
            // New trials would take the places of the cancelled ones.
            if !sweep.phase.is_final() {
                match client.change_sweep(&sweep.name, SweepChange::Cancel).await {
                    Ok(_) => output.note("the sweep is cancelled, and begins no further trials"),
                    // It has just ended, or a client submitted it as a list of jobs.
                    Err(error) if error.code == ErrorCode::Refused => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let cancel = async |id| {
            let job = client.cancel(id).await?.with_derived_extras();
            if let Some(kept) = describe_cancelled(&job) {
                output.note(&kept);
            }
            Ok::<_, Failure>(job)
        };
        let cancelled = change_each(&self.jobs, &ids, output, cancel).await?;
        let (done, ended): (Vec<_>, Vec<_>) =
            cancelled.iter().partition(|job| job.phase == JobPhase::Cancelled);
        if done.iter().any(|job| job.kind().trains() && job.steps.or(job.checkpoint_step).is_some())
        {
            output.note(
                "steps after the last checkpoint are lost; `fleetune job stop` in place of `cancel` saves them and makes a result",
            );
        }
        note_ended("not cancelled", ended, &context.output);
        show_jobs(&client, &cancelled, &context.output).await
    }
}
