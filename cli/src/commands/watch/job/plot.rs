//! `fleetune job plot`.

use std::path::PathBuf;

use clap::Args;
use fleetune_shared::view::JobSummary;

use super::selection::JobArgs;
use crate::Failure;
use crate::commands::options::overwrite::{NO_INPUTS, OverwriteArgs};
use crate::commands::options::wording::{WordingArgs, warn_of_unused};
use crate::context::Context;
use crate::output::job_labels;
use crate::plot::{self, JobCurves};

/// Most characters of a job's name and values in the legend.
const LABEL_CHARS_MAX: usize = 44;

/// Plot the main scores of jobs, and their losses or rewards.
///
/// If evaluations measure the KL divergence from the reference, one chart has the main score against
/// it. `--label 7=Baseline` names job 7 in the legend.
#[derive(Debug, Args)]
pub(crate) struct Plot {
    #[command(flatten)]
    jobs: JobArgs,
    /// File to write; its name ends with .svg or .png
    #[arg(long, short)]
    out: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    #[command(flatten)]
    wording: WordingArgs,
}

impl Plot {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let file = self.overwrite.file("--out", &self.out, NO_INPUTS)?;
        let (mut jobs, mut histories) = (Vec::new(), Vec::new());
        for id in self.jobs.all(&client, &context.output).await? {
            let job = client.job(id).await?;
            let steps = client.metrics(id).await?;
            if steps.is_empty() {
                context.output.note(&format!("job {id} has no steps to plot"));
                continue;
            }
            jobs.push(JobSummary::from(&job));
            histories.push(steps);
        }
        let wording = self.wording.wording();
        let labels = job_labels(&Vec::from_iter(&jobs), LABEL_CHARS_MAX, &wording);
        let mut curves = Vec::new();
        for ((job, steps), label) in jobs.into_iter().zip(histories).zip(labels) {
            let label = wording
                .label(&[&job.name, &job.id.to_string()])
                .unwrap_or(format!("{} {label}", job.id));
            curves.push(JobCurves { label, steps, main: job.main_score });
        }
        let picture = plot::jobs(&curves, &wording);
        file.write_in_place(&context.output, || plot::write(&picture, &self.out))?;
        warn_of_unused(&wording, &context.output);
        context.output.note(&format!("wrote {}", self.out.display()));
        Ok(())
    }
}
