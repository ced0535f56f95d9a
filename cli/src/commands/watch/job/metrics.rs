//! `fleetune job metrics`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use fleetune_proto::Client;
use fleetune_proto::client::watch::JobEvent;
use fleetune_scheduler::compare::csv_table;
use fleetune_shared::view::JobView;
use fleetune_shared::view_query::GroupFilter;
use fleetune_shared::{JobId, StepMetrics};
use serde_json::{Value, json};

use super::selection::JobArgs;
use crate::Failure;
use crate::commands::options::timeout::{Timeout, needs};
use crate::context::Context;
use crate::fleet::{Awaited, MultiJobWatch, sweep_jobs, wait};
use crate::metrics;
use crate::output::{Output, now_ms};

/// Export the metrics of jobs as JSON or CSV, or for TensorBoard or Weights & Biases.
///
/// There is a record for each step. Repeat the command to add new steps, tags and notes to the
/// runs in --out, also while TensorBoard reads them. If a job has gone back to a checkpoint and got
/// other values, they replace the earlier ones.
#[derive(Debug, Args)]
#[command(mut_arg("timeout", needs("follow")))]
pub(crate) struct Metrics {
    #[command(flatten)]
    jobs: JobArgs,
    /// Folder for the files; each job gets a folder in it [default: runs]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Format of the files, or of stdout
    ///
    /// For wandb, WANDB_PROJECT (default `fleetune`), WANDB_ENTITY and WANDB_MODE apply as usual,
    /// and only --follow needs Python. The run of a job that has not ended is marked as preempted,
    /// both by `wandb sync` and at Ctrl-C. TensorBoard shows tags and note under Text. An evaluation
    /// before training is step 0 of `eval/…`. A generation job has no `train/loss`,
    /// `train/grad_norm` or `train/learning_rate`.
    #[arg(long, value_enum, default_value = "tensorboard")]
    format: MetricsFormat,
    /// Add new steps until the jobs have ended
    ///
    /// It begins at step 1, and with --sweep it also takes later trials. Ctrl-C leaves the jobs
    /// running, and the same command continues their runs. Steps that a job repeats after an
    /// interruption are shown once. `job resume` makes a new job, and so a new run.
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    timeout: Timeout,
    /// Python that has `wandb`, for `--format wandb` with --follow [default: python3]
    #[arg(long, value_name = "FILE", requires = "follow")]
    python: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum MetricsFormat {
    /// Event files for `tensorboard --logdir DIR`
    Tensorboard,
    /// Offline runs for `wandb sync DIR/offline-run-*`; with --follow, live runs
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
        let export = Box::pin(self.export(&client, output));
        if !self.follow {
            return export.await;
        }
        self.timeout.limit(&client, wait(&client, Awaited::Jobs, export)).await
    }

    async fn export(&self, client: &Client, output: &Output) -> Result<(), Failure> {
        let ids = self.jobs.all(client, output).await?;
        match self.format {
            MetricsFormat::Json if self.follow => follow_records(client, &ids, output).await,
            MetricsFormat::Json | MetricsFormat::Csv => self.print(client, &ids, output).await,
            MetricsFormat::Tensorboard | MetricsFormat::Wandb => {
                self.write(client, ids, output).await
            }
        }
    }

    /// Refuses options that the format cannot follow.
    fn check(&self) -> Result<(), Failure> {
        let (message, hint) = match self.format {
            format if self.python.is_some() && format != MetricsFormat::Wandb => {
                ("--python is for Weights & Biases", "add --format wandb")
            }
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

    /// Makes a run of each job.
    async fn write(
        &self,
        client: &Client,
        ids: Vec<JobId>,
        output: &Output,
    ) -> Result<(), Failure> {
        let out = self.out.as_deref().unwrap_or(Path::new("runs"));
        let python = self.python.as_deref().unwrap_or(Path::new("python3"));
        let mut runs = match self.format {
            MetricsFormat::Wandb if self.follow => {
                Runs::Live(Box::new(metrics::LiveRuns::start(python, out).await?))
            }
            MetricsFormat::Wandb => Runs::Offline,
            _ => Runs::Tensorboard(BTreeMap::new()),
        };
        let mut sweep = self.jobs.sweep.clone().filter(|_| self.follow);
        let (mut known, mut open) = (BTreeSet::from_iter(ids.iter().copied()), ids);
        let mut feeds = BTreeMap::<JobId, metrics::StepFeed>::new();
        loop {
            if let Some(name) = sweep.take() {
                // A sweep that has ended before its trials are listed gets no further one.
                let filter = GroupFilter { unfinished: true, ..GroupFilter::default() };
                let unfinished = client.sweep_page(&filter).await?.groups;
                let (name, trials) = sweep_jobs(client, &name).await?;
                open.extend(trials.iter().map(|job| job.id).filter(|id| known.insert(*id)));
                sweep = unfinished.iter().any(|it| it.name == name).then_some(name);
            }
            for id in std::mem::take(&mut open) {
                let job = client.job(id).await?;
                let is_followed = self.follow && !job.phase.is_final();
                if is_followed {
                    open.push(id);
                    if job.started_ms.is_none() {
                        continue;
                    }
                }
                let steps = feeds.entry(id).or_default().poll(client, &job).await?;
                if let Some(run) = runs.update(out, &job, steps).await? {
                    output
                        .event(run["url"].as_str().or(run["path"].as_str()).unwrap_or(""), &run)?;
                }
                if !is_followed {
                    feeds.remove(&id);
                }
            }
            if open.is_empty() && sweep.is_none() {
                break;
            }
            tokio::time::sleep(FOLLOW_EVERY).await;
        }
        if let Runs::Live(live) = runs {
            live.finish().await?;
        }
        Ok(())
    }
}

/// Receiver of the jobs' steps.
enum Runs {
    Tensorboard(BTreeMap<JobId, metrics::Events>),
    Offline,
    Live(Box<metrics::LiveRuns>),
}

impl Runs {
    /// Brings a job's run in `out` up to date. Returns the `path` of a new one, and its `url` if any.
    async fn update(
        &mut self,
        out: &Path,
        job: &JobView,
        steps: &[StepMetrics],
    ) -> Result<Option<Value>, Failure> {
        let course = metrics::Course::new(job, steps, now_ms());
        let path = match self {
            Self::Live(live) => return live.update(job, steps).await,
            Self::Offline => metrics::offline_run(out, job, course).map(Some),
            Self::Tensorboard(files) => append_events(files, out, job, course),
        };
        let path = path.map_err(|error| Failure::io(out, &error))?;
        Ok(path.map(|path| json!({"path": path.to_string_lossy()})))
    }
}

/// Extends a job's event file, and closes it if the job has ended. Returns the folder of a new one.
fn append_events(
    files: &mut BTreeMap<JobId, metrics::Events>,
    out: &Path,
    job: &JobView,
    course: metrics::Course<'_>,
) -> std::io::Result<Option<PathBuf>> {
    let (events, folder) = match files.entry(job.id) {
        Entry::Occupied(known) => (known.into_mut(), None),
        Entry::Vacant(new) => {
            let name = job.name.replace(|it: char| !it.is_alphanumeric(), "-");
            let folder = out.join(format!("{}-{name}", job.id));
            // The file is named after the job's start, so an earlier one would stay beside it.
            if job.started_ms.is_none() && !job.phase.is_final() {
                return std::fs::create_dir_all(&folder).map(|()| Some(folder));
            }
            (new.insert(metrics::Events::open(&folder, course)?), Some(folder))
        }
    };
    events.update(course, &job.annotation)?;
    if job.phase.is_final() {
        files.remove(&job.id);
    }
    Ok(folder)
}

/// Prints each step as a line of JSON until all jobs have ended.
async fn follow_records(client: &Client, ids: &[JobId], output: &Output) -> Result<(), Failure> {
    let mut watch = MultiJobWatch::watch(client, ids);
    while let Some((id, event)) = watch.next().await? {
        if let JobEvent::Metrics(step) = event {
            output.line(&metrics::record(id, &step).to_string())?;
        }
    }
    Ok(())
}
