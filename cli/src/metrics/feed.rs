//! Steps of a job that is polled. A running job's arrive on a stream, so a poll costs the
//! coordinator the same at step 100,000 as at step 1.

use fleetune_proto::client::watch::JobEvent;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{JobId, StepMetrics};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::Failure;

/// Steps of one job so far.
#[derive(Default)]
pub(crate) struct StepFeed {
    steps: Vec<StepMetrics>,
    /// Phase of the job at the last poll.
    phase: Option<JobPhase>,
    stream: Option<Stream>,
}

impl StepFeed {
    /// Returns the steps of `job`, oldest first. They are complete at the first poll and after each
    /// change of phase.
    pub(crate) async fn poll(
        &mut self,
        client: &Client,
        job: &JobView,
    ) -> Result<&[StepMetrics], Failure> {
        if self.phase.replace(job.phase) != Some(job.phase) {
            self.stream = None;
            self.steps = client.metrics(job.id).await?;
        } else if job.phase == JobPhase::Running {
            let stream = self.stream.get_or_insert_with(|| Stream::open(client, job.id));
            while let Ok(received) = stream.steps.try_recv() {
                let metrics = received?;
                if self.steps.last().is_none_or(|last| last.step < metrics.step) {
                    self.steps.push(metrics);
                }
            }
        }
        Ok(&self.steps)
    }
}

/// Steps that a task receives between polls.
struct Stream {
    steps: mpsc::UnboundedReceiver<Result<StepMetrics, ClientError>>,
    /// Aborted on drop.
    _task: JoinSet<()>,
}

impl Stream {
    fn open(client: &Client, id: JobId) -> Self {
        let (sender, steps) = mpsc::unbounded_channel();
        let mut watch = client.watch(id, false);
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Some(event) = watch.next().await.transpose() {
                let step = match event {
                    Ok(JobEvent::Metrics(step)) => Ok(step),
                    Ok(_) => continue,
                    Err(error) => Err(error),
                };
                let has_failed = step.is_err();
                if sender.send(step).is_err() || has_failed {
                    break;
                }
            }
        });
        Self { steps, _task: task }
    }
}
