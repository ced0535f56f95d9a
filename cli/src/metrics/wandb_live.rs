//! Live runs of Weights & Biases. A child process logs them with the user's own `wandb` and login.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use fleetune_shared::view::JobView;
use fleetune_shared::{Annotation, JobId, StepMetrics};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::points::points;
use super::wandb::{exit_code, project, public_keys, run_id};
use crate::Failure;

/// The process that logs the runs. It ends with its input.
pub(crate) struct LiveRuns {
    python: PathBuf,
    child: Child,
    updates: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
    /// Last step, tags and note that each run has. A new attempt repeats the steps since its checkpoint.
    sent: BTreeMap<JobId, (u64, Annotation)>,
}

impl LiveRuns {
    /// Starts `python`, and waits until it has imported `wandb`. Its files go to `folder`.
    pub(crate) async fn start(python: &Path, folder: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(folder).map_err(|error| Failure::io(folder, &error))?;
        let mut command = Command::new(python);
        command
            .args(["-c", include_str!("wandb_live.py")])
            .arg(folder)
            .env_remove("FLEETUNE_TOKEN");
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.map_err(|error| failure(python, &error))?;
        let updates = child.stdin.take().expect("stdin is piped");
        let replies = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        let mut runs =
            Self { python: python.into(), child, updates, replies, sent: BTreeMap::new() };
        runs.reply().await.map_err(|error| failure(python, &error))?;
        Ok(runs)
    }

    /// Sends what a job's run lacks, and ends the run with the job. Returns the `path` and `url` of
    /// a new run.
    pub(crate) async fn update(
        &mut self,
        job: &JobView,
        steps: &[StepMetrics],
    ) -> Result<Option<Value>, Failure> {
        let is_new = !self.sent.contains_key(&job.id);
        let reply = self.send(job, steps).await.map_err(|error| failure(&self.python, &error))?;
        Ok(is_new.then_some(reply))
    }

    /// Waits until the process has uploaded the rest.
    pub(crate) async fn finish(mut self) -> Result<(), Failure> {
        drop(self.updates);
        let status = self.child.wait().await.map_err(|error| failure(&self.python, &error))?;
        if status.success() {
            return Ok(());
        }
        Err(failure(&self.python, &io::Error::other(format!("it ended with {status}"))))
    }

    async fn send(&mut self, job: &JobView, steps: &[StepMetrics]) -> io::Result<Value> {
        let (last, annotation) =
            self.sent.entry(job.id).or_insert_with(|| (0, job.annotation.clone()));
        let steps = &steps[steps.partition_point(|it| it.step <= *last)..];
        let points = points(job.kind(), steps).into_iter().map(|it| (it.step, it.values));
        let update = json!({
            "run": {
                "id": run_id(job),
                "project": project(),
                "name": job.name,
                "group": job.sweep,
                "config": public_keys(&job.recipe_json)?,
                "tags": job.annotation.tags,
                "notes": job.annotation.note,
            },
            "is_annotated_anew": *annotation != job.annotation,
            "steps": Vec::from_iter(points),
            "exit_code": exit_code(job),
        });
        *last = steps.last().map_or(*last, |it| it.step);
        annotation.clone_from(&job.annotation);
        self.updates.write_all(format!("{update}\n").as_bytes()).await?;
        self.reply().await
    }

    async fn reply(&mut self) -> io::Result<Value> {
        let line = self.replies.next_line().await?;
        let reply: Value =
            serde_json::from_str(&line.ok_or_else(|| io::Error::other("it has ended"))?)?;
        match reply["error"].as_str() {
            Some(why) => Err(io::Error::other(why)),
            None => Ok(reply),
        }
    }
}

fn failure(python: &Path, error: &io::Error) -> Failure {
    Failure::new("io", format!("cannot log to Weights & Biases with {}: {error}", python.display()))
        .hint("run `pip install --upgrade wandb` and `wandb login`, or name another Python with --python")
}
