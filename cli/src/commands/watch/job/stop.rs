//! `fleetune job stop`.

use clap::{Args, ValueEnum};
use fleetune_shared::Weights;
use fleetune_shared::view::{JobPhase, JobSummary, JobView};

use super::change::change_each;
use super::wait::{require_all_succeeded, until_ended};
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, show_jobs};

#[derive(Debug, Args)]
pub(crate) struct Stop {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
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
        let ids = Selector::resolve_own(&self.jobs, &client).await?;
        let asked = change_each(&ids, async |id| client.stop(id, keep).await).await?;
        // A job without a trainer ends at once.
        let awaited = asked.iter().filter(|job| self.wait || job.phase == JobPhase::Queued);
        let awaited: Vec<_> = awaited.map(|job| job.id).collect();
        until_ended(&client, &awaited, output).await?;
        let mut jobs = Vec::new();
        for id in ids {
            let job = client.job(id).await?;
            output.note(&describe(&job, keep));
            jobs.push(JobSummary::from(&job));
        }
        show_jobs(&client, &jobs, output).await?;
        if self.wait { require_all_succeeded(&client, &jobs).await } else { Ok(()) }
    }
}

/// Describes what has become of a job that was asked to stop and keep `asked`.
fn describe(job: &JobView, asked: Option<Weights>) -> String {
    let id = job.id;
    match (job.phase, &job.stop, job.summary.as_ref().zip(job.artifact.as_ref())) {
        (JobPhase::Succeeded, Some(stop), Some((summary, result))) => {
            let instead = asked.filter(|asked| *asked != stop.weights);
            let instead =
                instead.map(|asked| format!(", not the {asked} ones")).unwrap_or_default();
            format!(
                "job {id} has stopped after step {}; its result is the {} weights, of step {}{instead}",
                summary.steps, stop.weights, result.step
            )
        }
        (JobPhase::Succeeded, None, _) => format!("job {id} has already run to its end"),
        (JobPhase::Cancelled, ..) if job.checkpoint_step.is_none_or(|step| step == 0) => {
            format!("job {id} has no saved step, so it is cancelled and has no result")
        }
        (phase, ..) if phase.is_final() => {
            let resume = format!("; `fleetune job resume {id}` continues from its checkpoint");
            let resume = if job.checkpoint.is_some() { &resume } else { "" };
            format!("job {id} has ended ({}){resume}", phase.as_str())
        }
        _ => {
            format!("job {id} saves its weights and stops; `fleetune job wait {id}` waits for that")
        }
    }
}
