//! `fleetune job metrics`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use fleetune_proto::Client;
use fleetune_proto::client::WatchEvent;
use fleetune_scheduler::compare::csv_table;
use fleetune_shared::JobId;
use serde_json::{Value, json};

use super::selection::JobArgs;
use crate::Failure;
use crate::context::Context;
use crate::fleet::MultiJobWatch;
use crate::metrics;
use crate::output::{Output, now_ms};

#[derive(Debug, Args)]
pub(crate) struct Metrics {
    #[command(flatten)]
    jobs: JobArgs,
    /// Folder for the files; each job gets a folder in it [default: runs]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Format of the files, or of stdout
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
    /// A list with a record for each step, on stdout; with --follow, one record a line
    Json,
    /// A row for each step, on stdout
    Csv,
}

/// Pause between two requests for new steps.
const FOLLOW_EVERY: Duration = Duration::from_secs(2);

impl Metrics {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        self.check()?;
        let ids = self.jobs.all(&client, output).await?;
        match self.format {
            MetricsFormat::Json if self.follow => follow_records(&client, &ids, output).await,
            MetricsFormat::Json | MetricsFormat::Csv => self.print(&client, &ids, output).await,
            MetricsFormat::Tensorboard | MetricsFormat::Wandb => {
                self.write(&client, ids, output).await
            }
        }
    }

    /// Refuses options that the format cannot follow.
    fn check(&self) -> Result<(), Failure> {
        let later = "leave out --follow, and run the command again when the job has ended";
        let (message, hint) = match self.format {
            MetricsFormat::Wandb if self.follow => ("an offline run cannot be appended to", later),
            MetricsFormat::Csv if self.follow => {
                ("the columns of a CSV file are not known before a job ends", "use --format json")
            }
            MetricsFormat::Json | MetricsFormat::Csv if self.out.is_some() => {
                ("JSON and CSV are printed on stdout", "replace `--out DIR` by `> FILE`")
            }
            _ => return Ok(()),
        };
        Err(Failure::usage(message).hint(hint))
    }

    /// Prints all steps so far, after all jobs have been read.
    async fn print(&self, client: &Client, ids: &[JobId], output: &Output) -> Result<(), Failure> {
        let mut steps = Vec::new();
        for id in ids {
            steps.extend(client.metrics(*id).await?.into_iter().map(|step| (*id, step)));
        }
        let records = steps.iter().map(|(id, step)| metrics::record(*id, step));
        if self.format == MetricsFormat::Json {
            return output.json_list(records);
        }
        let columns = metrics::columns(steps.iter().map(|(_, step)| step));
        let row = |record: Value| -> Vec<Value> {
            columns.iter().map(|name| record[name].clone()).collect()
        };
        let table = csv_table(&columns, records.map(row))
            .map_err(|error| Failure::new("internal", format!("cannot write CSV: {error}")))?;
        output.raw(&String::from_utf8_lossy(&table))
    }

    /// Writes a folder for each job.
    async fn write(
        &self,
        client: &Client,
        ids: Vec<JobId>,
        output: &Output,
    ) -> Result<(), Failure> {
        let out = self.out.as_deref().unwrap_or(Path::new("runs"));
        let failed = |error: std::io::Error| Failure::io(out, &error);
        let mut files: Vec<(JobId, Option<metrics::Events>)> =
            ids.into_iter().map(|id| (id, None)).collect();
        while !files.is_empty() {
            let mut open = Vec::new();
            for (id, events) in files {
                let job = client.job(id).await?;
                let steps = client.metrics(id).await?;
                let steps = metrics::timed(&job, &steps, now_ms());
                if self.format == MetricsFormat::Wandb {
                    let path = metrics::offline_run(out, &job, &steps).map_err(failed)?;
                    output.event(&path.display().to_string(), &json!({"path": path}))?;
                    continue;
                }
                let mut events = match events {
                    Some(events) => events,
                    None => {
                        let name = job.name.replace(|it: char| !it.is_alphanumeric(), "-");
                        let folder = out.join(format!("{id}-{name}"));
                        let start_ms = job.started_ms.unwrap_or(job.submitted_ms);
                        let json = json!({"path": folder});
                        output.event(&folder.display().to_string(), &json)?;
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

/// Prints each step as a line of JSON until all jobs have ended.
async fn follow_records(client: &Client, ids: &[JobId], output: &Output) -> Result<(), Failure> {
    let mut watch = MultiJobWatch::watch(client, ids);
    while let Some((id, event)) = watch.next().await? {
        if let WatchEvent::Metrics(step) = event {
            output.line(&metrics::record(id, &step).to_string())?;
        }
    }
    Ok(())
}
