//! `fleetune job metrics`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use fleetune_shared::JobId;
use serde_json::json;

use crate::Failure;
use crate::context::Context;
use crate::fleet::Selector;
use crate::metrics;
use crate::output::now_ms;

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

/// Pause between two requests for new steps.
const FOLLOW_EVERY: Duration = Duration::from_secs(2);

impl Metrics {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        if self.follow && self.format == MetricsFormat::Wandb {
            let hint = "leave out --follow, and run the command again when the job has ended";
            return Err(Failure::usage("an offline run cannot be appended to").hint(hint));
        }
        let failed = |error: std::io::Error| Failure::io(&self.out, &error);
        let ids = Selector::resolve_all(&self.jobs, &client).await?;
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
