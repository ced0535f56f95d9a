//! `fleetune job stop`.

use clap::{Args, ValueEnum};
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::Weights;
use fleetune_shared::internal::{JobLine, ReleasedView};
use fleetune_shared::view::JobPhase;

use super::change::change_each;
use super::selection::JobArgs;
use super::wait::{require_all_succeeded, until_ended};
use crate::Failure;
use crate::context::Context;
use crate::fleet::{describe_stopped, show_jobs};

#[derive(Debug, Args)]
pub(crate) struct Stop {
    #[command(flatten)]
    jobs: JobArgs,
    /// Weights that become the result [default: best after an evaluation, else latest]
    #[arg(long, value_enum)]
    keep: Option<Keep>,
    /// Wait until the jobs have ended; exit with an error unless each has a result
    #[arg(long)]
    wait: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Keep {
    /// Weights of the best evaluation
    Best,
    /// Weights after the last step
    Latest,
}

impl Stop {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let keep = self.keep.map(|keep| match keep {
            Keep::Best => Weights::Best,
            Keep::Latest => Weights::Latest,
        });
        let ids = self.jobs.own(&client, output, |job| !job.phase.is_final()).await?;
        let stop = async |id| client.stop(id, keep).await.map(ReleasedView::with_derived_extras);
        let asked = change_each(&self.jobs, &ids, output, stop).await?;
        // A job without a trainer ends at once.
        let awaited = asked.iter().filter(|job| self.wait || job.phase == JobPhase::Queued);
        let awaited: Vec<_> = awaited.map(|job| job.id).collect();
        until_ended(&client, &awaited, output).await?;
        let mut jobs = Vec::new();
        for job in asked {
            let job = client.views().job(job.id).await?;
            output.note(&describe_stopped(&job, keep));
            jobs.push(JobLine::from(&job));
        }
        if self.jobs.sweep.is_some() && !jobs.is_empty() {
            output.note("the sweep may begin further trials; `fleetune sweep cancel` ends it");
        }
        show_jobs(&client, &jobs, output).await?;
        if self.wait { require_all_succeeded(&client, &jobs).await } else { Ok(()) }
    }
}
