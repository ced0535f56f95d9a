//! `fleetune job …`, with one file for each subcommand.

mod annotate;
mod cancel;
mod change;
mod clone;
mod explain;
mod logs;
mod metrics;
mod plot;
mod priority;
mod resume;
mod retry;
mod selection;
mod share;
mod show;
mod stop;
mod wait;

use clap::Subcommand;

use crate::Failure;
use crate::commands::remove::Remove;
use crate::context::Context;

/// Commands for jobs. Jobs are selected by number (7), range (3-5), name or as `last`.
#[derive(Debug, Subcommand)]
pub(crate) enum Job {
    /// Show all details of a job
    Show(show::Show),
    /// Plot the losses or rewards of jobs
    Plot(plot::Plot),
    /// Export the metrics of jobs as JSON or CSV, or for TensorBoard or Weights & Biases
    Metrics(metrics::Metrics),
    /// Print a job's log with its steps, evaluations and failures
    Logs(logs::Logs),
    /// Wait until jobs have ended; exit with an error unless all succeeded
    Wait(wait::Wait),
    /// End trainings early, with their best or latest weights as the result
    Stop(stop::Stop),
    /// Continue stopped, cancelled, failed or pruned jobs from their checkpoints, as new jobs
    Resume(resume::Resume),
    /// Change the priority of jobs that have not ended
    Priority(priority::Priority),
    /// Cancel jobs at once, without a result; their last checkpoints stay
    Cancel(cancel::Cancel),
    /// Submit a new job with the recipe, model and data of another one
    Clone(clone::CloneJob),
    /// Submit failed or cancelled jobs again
    Retry(retry::Retry),
    /// Add tags to jobs, or remove some
    Tag(annotate::Tag),
    /// Replace the note of jobs
    Note(annotate::Note),
    /// Let another user read a job with its log and files
    Share(share::Share),
    /// Explain for each GPU why a job waits
    Explain(explain::Explain),
    /// Remove jobs that have ended, with their logs, results and all stored files that no other job
    /// needs
    Remove(Remove),
}

impl Job {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Show(show) => show.run(context).await,
            Self::Plot(plot) => plot.run(context).await,
            Self::Metrics(metrics) => metrics.run(context).await,
            Self::Logs(logs) => logs.run(context).await,
            Self::Wait(wait) => wait.run(context).await,
            Self::Stop(stop) => stop.run(context).await,
            Self::Resume(resume) => resume.run(context).await,
            Self::Priority(priority) => priority.run(context).await,
            Self::Cancel(cancel) => cancel.run(context).await,
            Self::Clone(clone) => Box::pin(clone.run(context)).await,
            Self::Retry(retry) => Box::pin(retry.run(context)).await,
            Self::Tag(tag) => tag.run(context).await,
            Self::Note(note) => note.run(context).await,
            Self::Share(share) => share.run(context).await,
            Self::Explain(explain) => explain.run(context).await,
            Self::Remove(remove) => remove.jobs(context).await,
        }
    }
}
