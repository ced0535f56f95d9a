//! `fleetune job stop`.

use clap::{Args, ValueEnum};
use fleetune_proto::Client;
use fleetune_shared::Weights;
use fleetune_shared::view::{JobPhase, JobSummary, JobView};

use super::change::change_each;
use super::selection::JobArgs;
use crate::Failure;
use crate::commands::options::timeout::{Timeout, needs};
use crate::commands::submission::{count_ended, require_all_succeeded, until_ended};
use crate::context::Context;
use crate::fleet::show_whole_jobs;
use crate::output::{Output, describe_stopped};

/// End trainings early, with their best or latest weights as the result.
///
/// The command and the job's log say which step was kept. A waiting or paused job ends at once with
/// its checkpoint, and a job that has made no step is cancelled. A job that fails, loses its agent
/// or does not stop in time (60 seconds without progress, 15 minutes in all) ends with its last
/// stored checkpoint. A job that reaches its last step first has its usual result.
///
/// A trial that you stop is ranked by the value of the kept weights, if they have one. In a mean
/// over seeds it is lost instead, as is any trial that a limit stops. `job resume` completes it.
/// The key `x` in `top` and "Stop and keep" in the web UI choose the weights in the same way.
#[derive(Debug, Args)]
#[command(mut_arg("timeout", needs("wait")))]
pub(crate) struct Stop {
    #[command(flatten)]
    jobs: JobArgs,
    /// Weights that become the result [default: best after an evaluation, else latest]
    ///
    /// `best` keeps the latest weights if there has been no evaluation yet, and is refused for a
    /// recipe without evaluations.
    #[arg(long, value_enum)]
    keep: Option<Keep>,
    /// Wait until the jobs have ended; exit with an error unless each has a result
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    timeout: Timeout,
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
        let stop = async |id| client.stop(id, keep).await;
        let asked = change_each(&self.jobs, &ids, output, stop).await?;
        let showing = Box::pin(self.show_stopped(&client, asked, keep, output));
        self.timeout.limit_if(self.wait, &client, showing).await
    }

    /// Shows the jobs that were `asked` to stop, with --wait after their end.
    async fn show_stopped(
        &self,
        client: &Client,
        asked: Vec<JobView>,
        keep: Option<Weights>,
        output: &Output,
    ) -> Result<(), Failure> {
        // A job without a trainer ends at once.
        let awaited = asked.iter().filter(|job| self.wait || job.phase == JobPhase::Queued);
        let awaited: Vec<_> = awaited.map(|job| job.id).collect();
        if self.wait {
            until_ended(client, &awaited, output).await?;
        } else {
            Box::pin(count_ended(client, &awaited, output)).await?;
        }
        let mut jobs = Vec::new();
        for job in asked {
            let job = client.job(job.id).await?;
            output.note(&describe_stopped(&job, keep));
            jobs.push(job);
        }
        if self.jobs.sweep.is_some() && !jobs.is_empty() {
            output.note("the sweep may begin further trials; `fleetune sweep stop` ends it");
        }
        show_whole_jobs(&jobs, output)?;
        let jobs = Vec::from_iter(jobs.iter().map(JobSummary::from));
        if self.wait { require_all_succeeded(client, &jobs).await } else { Ok(()) }
    }
}
