//! `fleetune job …`, with one file for each subcommand.

mod annotate;
mod cancel;
mod cancellation;
mod change;
pub(crate) mod clone;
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

use super::jobs::Jobs;
use crate::Failure;
use crate::commands::remove::Remove;
use crate::context::Context;

/// List, show, follow, change, repeat or remove jobs.
///
/// You name jobs by number (`7`), range (`3-5`), name, or as `last`. Write `name:007` for a name
/// that looks like a number, a range or `last`.
///
/// `last` is the newest job of your last submission, even if an earlier sweep or pipeline has
/// started jobs since. Without a token, it is the last submission of any user, and
/// commands that change or remove a job refuse it if it is not yours. There, a name finds the jobs
/// of the user in `USER`.
///
/// If several of your jobs have the same name, a command takes the newest and says so. If a job and
/// a sweep share a name, `adapters pull`, `--fleet` and `compare` take the sweep, and all
/// other commands take the job. In `job` commands and --job, `tone@best` means a job with exactly
/// that name if there is one.
///
/// A range takes the jobs in it that exist, and `007` is job 7. In a range, `cancel`, `stop`,
/// `resume`, `retry`, `priority` and `share` skip and name the jobs that you may not change, and
/// fail if none is left. A folder named `job:7` is written `./job:7`.
#[derive(Debug, Subcommand)]
pub(crate) enum Job {
    List(Jobs),
    Show(show::Show),
    Plot(plot::Plot),
    Metrics(metrics::Metrics),
    Logs(logs::Logs),
    Wait(wait::Wait),
    Stop(stop::Stop),
    Resume(resume::Resume),
    Priority(priority::Priority),
    Cancel(cancel::Cancel),
    Clone(clone::CloneJob),
    Retry(retry::Retry),
    Tag(annotate::Tag),
    Note(annotate::Note),
    Share(share::Share),
    Explain(explain::Explain),
    /// Remove jobs that have ended, with their logs, results and all stored files that no other job
    /// needs
    Remove(Remove),
}

impl Job {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::List(list) => Box::pin(list.run(context)).await,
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
