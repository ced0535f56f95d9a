//! `fleetune job plot`.

use std::path::PathBuf;

use clap::Args;
use fleetune_proto::internal::ReadsJobs;

use super::selection::JobArgs;
use crate::Failure;
use crate::context::Context;
use crate::output::labelled_name;
use crate::plot::{self, JobCurves};

/// Plot the main scores of jobs, and their losses or rewards.
///
/// If evaluations measure the KL divergence from the reference, one chart has the main score against
/// it. An existing file is replaced.
#[derive(Debug, Args)]
pub(crate) struct Plot {
    #[command(flatten)]
    jobs: JobArgs,
    /// File to write; its name ends with .svg or .png
    #[arg(long, short)]
    out: PathBuf,
}

impl Plot {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let mut jobs = Vec::new();
        for id in self.jobs.all(&client, &context.output).await? {
            let job = client.views().job(id).await?;
            let steps = client.metrics(id).await?;
            if steps.is_empty() {
                context.output.note(&format!("job {id} has no steps to plot"));
                continue;
            }
            let label = format!("{id} {}", labelled_name(&(&job).into()));
            jobs.push(JobCurves { label, steps, main: job.extras.main_score });
        }
        plot::write(&plot::jobs(&jobs), &self.out)?;
        context.output.note(&format!("wrote {}", self.out.display()));
        Ok(())
    }
}
