//! `fleetune job …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use fleetune_proto::{Client, ClientError, ErrorCode};
use fleetune_shared::view::{JobPhase, JobSummary, JobView};
use fleetune_shared::{JobId, Samples, UserName, job_ranges};
use serde_json::json;

use super::remove::Remove;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, show_jobs};
use crate::output::{
    ExplanationReport, JobCard, JobHistory, JobList, iso, now_ms, sanitize, sanitize_line,
};
use crate::plot::{self, JobCharts};
use crate::{metrics, tui};

/// Commands for jobs. Jobs are selected by number (7), range (3-5) or as `last`.
#[derive(Debug, Subcommand)]
pub(crate) enum Job {
    /// Show all details of a job
    Show(Many),
    /// Plot the losses or rewards of jobs
    Plot(Plot),
    /// Write the metrics of jobs for TensorBoard or Weights & Biases
    Metrics(Metrics),
    /// Print a job's log
    Logs(Logs),
    /// Cancel jobs; jobs that have ended do not change
    Cancel(Many),
    /// Let another user read a job with its log and files
    Share(Share),
    /// Explain for each GPU why a job waits
    Explain(One),
    /// Remove jobs that have ended, with their logs, results and all stored files that no other job
    /// needs
    Remove(Remove),
}

#[derive(Debug, Args)]
pub(crate) struct Many {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
}

#[derive(Debug, Args)]
pub(crate) struct Plot {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
    /// File to write; its name ends with .svg or .png
    #[arg(long, short)]
    out: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Share {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
    /// The other user
    #[arg(long, value_name = "USER")]
    with: UserName,
    /// End the user's access
    #[arg(long)]
    undo: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Metrics {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
    /// Folder for the files; each job gets a folder in it
    #[arg(long, value_name = "DIR", default_value = "runs")]
    out: PathBuf,
    /// Format of the files
    #[arg(long, value_enum, default_value = "tensorboard")]
    format: MetricsFormat,
    /// Add new steps until the jobs have ended
    #[arg(long, short)]
    follow: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum MetricsFormat {
    /// Event files for `tensorboard --logdir DIR`
    Tensorboard,
    /// Offline runs for `wandb sync DIR/offline-run-*`
    Wandb,
}

#[derive(Debug, Args)]
pub(crate) struct One {
    /// A job: 7, last
    #[arg(value_name = "JOB")]
    job: Selector,
}

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// A job: 7, last
    #[arg(value_name = "JOB")]
    job: Selector,
    /// Print new lines until the job has ended
    #[arg(long, short)]
    follow: bool,
}

impl Job {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        match self {
            Self::Show(many) => {
                for selector in many.jobs {
                    for id in selector.resolve(&client).await? {
                        let job = client.job(id).await?;
                        let metrics = client.metrics(id).await?;
                        let history = JobHistory::new(&metrics, samples_of(&client, &job).await?);
                        let mut card = JobCard::of(&job, &history);
                        if metrics.len() > 1 {
                            let total = job.steps_total.unwrap_or(0);
                            card.chart = tui::curve::lines(&metrics, total, 78, 12);
                        }
                        context.output.show(&card)?;
                    }
                }
                Ok(())
            }
            Self::Plot(plot) => {
                let (mut jobs, mut names) = (Vec::new(), Vec::new());
                for id in Selector::resolve_all(&plot.jobs, &client).await? {
                    let job = client.job(id).await?;
                    let metrics = client.metrics(id).await?;
                    if metrics.is_empty() {
                        context.output.note(&format!("job {id} has no steps to plot"));
                    }
                    jobs.push((id, metrics));
                    names.push(sanitize_line(&format!("{id} {}", job.name)));
                }
                plot::write(&JobCharts::new(names.join(", "), &jobs), &plot.out)?;
                context.output.note(&format!("wrote {}", plot.out.display()));
                Ok(())
            }
            Self::Metrics(metrics) => metrics.write(&client, context).await,
            Self::Logs(logs) => {
                let id = logs.job.resolve_one(&client).await?;
                let mut lines = client.logs(id, logs.follow);
                while let Some(line) = lines.next().await? {
                    let json = json!({
                        "job": id, "attempt": line.attempt, "at": iso(line.at_ms),
                        "text": line.text,
                    });
                    context.output.event(&sanitize(line.text.trim_end()), &json)?;
                }
                Ok(())
            }
            Self::Cancel(many) => {
                let ids = Selector::resolve_own(&many.jobs, &client).await?;
                let cancelled = change_each(&ids, async |id| client.cancel(id).await).await?;
                note_ended(&cancelled, context);
                show_jobs(&client, &cancelled, &context.output).await
            }
            Self::Share(share) => {
                let ids = Selector::resolve_all(&share.jobs, &client).await?;
                let change = async |id| client.share(id, &share.with, share.undo).await;
                let shared = change_each(&ids, change).await?;
                if !client.is_identified() {
                    context
                        .output
                        .note("this coordinator has no logins: all users can read all jobs");
                }
                context.output.show(&JobList::new(&shared))
            }
            Self::Explain(one) => {
                let id = one.job.resolve_one(&client).await?;
                let why = client.explain(id).await?;
                // Every user may ask why a job waits, but not read all of its details.
                let job = match client.job(id).await {
                    Err(error) if error.code == ErrorCode::Denied => None,
                    job => Some(job?).filter(|job| !job.phase.is_final()),
                };
                let placed_on = job.as_ref().and_then(|job| job.agent.as_ref());
                context.output.show(&ExplanationReport::new(&why, placed_on))
            }
            Self::Remove(remove) => remove.jobs(context).await,
        }
    }
}

/// Returns the latest sample answers of a job. Only a job with rewards in its recipe has any, and
/// the coordinators of earlier releases do not know the request.
async fn samples_of(client: &Client, job: &JobView) -> Result<Option<Samples>, ClientError> {
    let recipe = serde_json::from_str::<serde_json::Value>(&job.recipe_json);
    let has_rewards = recipe.is_ok_and(|recipe| recipe["rewards"].is_array());
    if has_rewards { client.samples(job.id).await } else { Ok(None) }
}

/// Changes jobs in order. An error says which were changed and which were not.
async fn change_each(
    ids: &[JobId],
    change: impl AsyncFn(JobId) -> Result<JobView, ClientError>,
) -> Result<Vec<JobSummary>, Failure> {
    let mut changed = Vec::new();
    for id in ids {
        match change(*id).await {
            Ok(job) => changed.push(JobSummary::from(&job)),
            Err(mut error) => {
                let (done, left) = ids.split_at(changed.len());
                if ids.len() > 1 {
                    let done = if done.is_empty() { "none".into() } else { job_ranges(done) };
                    error.message += &format!(" (done: {done}; not done: {})", job_ranges(left));
                }
                return Err(error.into());
            }
        }
    }
    Ok(changed)
}

/// Names the jobs that had ended before they could be cancelled. That is no error: a script that
/// cleans up cannot know whether its job has just ended.
fn note_ended(jobs: &[JobSummary], context: &Context) {
    let ended: Vec<_> = jobs.iter().filter(|job| job.phase != JobPhase::Cancelled).collect();
    let message = match ended.as_slice() {
        [] => return,
        [job] => format!("job {} has already ended ({})", job.id, job.phase.as_str()),
        _ => format!("jobs {} have already ended", job_ranges(ended.iter().map(|job| &job.id))),
    };
    context.output.note(&format!("not cancelled: {message}"));
}

/// Pause between two requests for new steps.
const FOLLOW_EVERY: Duration = Duration::from_secs(2);

impl Metrics {
    async fn write(self, client: &Client, context: &Context) -> Result<(), Failure> {
        if self.follow && self.format == MetricsFormat::Wandb {
            let hint = "leave out --follow, and run the command again when the job has ended";
            return Err(Failure::usage("an offline run cannot be appended to").hint(hint));
        }
        let failed = |error: std::io::Error| Failure::io(&self.out, &error);
        let ids = Selector::resolve_all(&self.jobs, client).await?;
        let mut files: Vec<(JobId, Option<metrics::Events>)> =
            ids.into_iter().map(|id| (id, None)).collect();
        while !files.is_empty() {
            let mut open = Vec::new();
            for (id, events) in files {
                let job = client.job(id).await?;
                let steps = client.metrics(id).await?;
                let steps = metrics::timed(&job, &steps, now_ms());
                if self.format == MetricsFormat::Wandb {
                    let path = metrics::offline_run(&self.out, &job, &steps).map_err(failed)?;
                    context.output.event(&path.display().to_string(), &json!({"path": path}))?;
                    continue;
                }
                let mut events = match events {
                    Some(events) => events,
                    None => {
                        let name = job.name.replace(|it: char| !it.is_alphanumeric(), "-");
                        let folder = self.out.join(format!("{id}-{name}"));
                        let start_ms = job.started_ms.unwrap_or(job.submitted_ms);
                        let json = json!({"path": folder});
                        context.output.event(&folder.display().to_string(), &json)?;
                        metrics::Events::create(&folder, start_ms).map_err(failed)?
                    }
                };
                events.append(&steps).map_err(failed)?;
                if self.follow && !job.phase.is_final() {
                    open.push((id, Some(events)));
                }
            }
            files = open;
            if !files.is_empty() {
                tokio::time::sleep(FOLLOW_EVERY).await;
            }
        }
        Ok(())
    }
}
