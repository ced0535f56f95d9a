//! `fleetune job …`, with one file for each subcommand.

mod cancel;
mod change;
mod explain;
mod logs;
mod metrics;
mod plot;
mod share;
mod show;

use clap::Subcommand;

use super::remove::Remove;
use crate::Failure;
use crate::context::Context;

/// Commands for jobs. Jobs are selected by number (7), range (3-5) or as `last`.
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
    /// Cancel jobs; jobs that have ended do not change
    Cancel(cancel::Cancel),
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
            Self::Cancel(cancel) => cancel.run(context).await,
            Self::Share(share) => share.run(context).await,
            Self::Explain(explain) => explain.run(context).await,
            Self::Remove(remove) => remove.jobs(context).await,
        }
    }
}
