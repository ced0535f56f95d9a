//! `fleetune job …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use fleetune_proto::Client;
use fleetune_shared::view::JobSummary;
use fleetune_shared::{JobId, UserName};
use serde_json::json;

use super::remove::Remove;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, show_jobs};
use crate::output::{ExplanationReport, JobCard, JobList, iso, now_ms, sanitize, sanitize_line};
use crate::plot::{self, Chart};
use crate::{metrics, tui};

/// Commands for jobs. Jobs are selected by number (7), range (3-5) or as `last`.
#[derive(Debug, Subcommand)]
pub(crate) enum Job {
    /// Show all details of a job
    Show(Many),
    /// Plot the losses of jobs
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
                        let metrics = client.metrics(id).await.unwrap_or_default();
                        let losses: Vec<f64> = metrics.iter().map(|m| m.loss).collect();
                        let mut card = JobCard::new(&job, &losses);
                        if losses.len() > 1 {
                            let total = job.steps_total.unwrap_or(0);
                            card.chart = tui::curve::lines(&metrics, total, 78, 12);
                        }
                        context.output.show(&card)?;
                    }
                }
                Ok(())
            }
            Self::Plot(plot) => {
                let (mut curves, mut names) = (Vec::new(), Vec::new());
                for selector in &plot.jobs {
                    for id in selector.resolve(&client).await? {
                        let job = client.job(id).await?;
                        let metrics = client.metrics(id).await?;
                        curves.extend(plot::losses(id, &metrics, names.len()));
                        names.push(sanitize_line(&format!("{id} {}", job.name)));
                    }
                }
                plot::write(&Chart { title: names.join(", "), curves }, &plot.out)?;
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
                let mut cancelled = Vec::new();
                for selector in many.jobs {
                    for id in selector.resolve(&client).await? {
                        cancelled.push(JobSummary::from(&client.cancel(id).await?));
                    }
                }
                show_jobs(&client, &cancelled, &context.output).await
            }
            Self::Share(share) => {
                let mut shared = Vec::new();
                for selector in share.jobs {
                    for id in selector.resolve(&client).await? {
                        let job = client.share(id, &share.with, share.undo).await?;
                        shared.push(JobSummary::from(&job));
                    }
                }
                context.output.show(&JobList::new(&shared))
            }
            Self::Explain(one) => {
                let id = one.job.resolve_one(&client).await?;
                let why = client.explain(id).await?;
                // Every user may ask why a job waits, but not read all of its details.
                let job = client.job(id).await.ok().filter(|job| !job.phase.is_final());
                let placed_on = job.as_ref().and_then(|job| job.agent.as_ref());
                context.output.show(&ExplanationReport::new(&why, placed_on))
            }
            Self::Remove(remove) => remove.jobs(context).await,
        }
    }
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
        let mut files: Vec<(JobId, Option<metrics::Events>)> = Vec::new();
        for selector in &self.jobs {
            files.extend(selector.resolve(client).await?.into_iter().map(|id| (id, None)));
        }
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
