//! Driver of one loop job. Each request takes effect once and in order, also if the job leaves its
//! GPU, its agent is killed or the coordinator changes.
//!
//! ```text
//!   Driver ──work──▶ task: streams, retries ══▶ coordinator ══▶ trainer
//!                      └─▶ journal: numbers, replay, limits (pure)
//! ```

mod journal;
#[cfg(test)]
mod simulation;
mod snapshots;
mod task;
mod work;

use std::pin::Pin;

use fleetune_proto::Client;
use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{Command, Reply, Sample};
use fleetune_shared::{JobId, SavedPath, ScriptEnd};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use task::message_with_hint;
use task::{Naming, Task, Ticket};
use work::Work;
pub(crate) use work::sample_bytes;

/// Result of a request that is already queued. Dropping it cancels nothing.
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, DriverError>> + Send>>;

/// Reason why a request has no result.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DriverError {
    /// The request changed nothing, and the loop continues.
    #[error("{0}")]
    Refused(String),
    /// The snapshot of a sample has expired, and the loop continues.
    #[error("{0}")]
    Expired(String),
    /// The loop takes no more requests.
    #[error("{0}")]
    Ended(String),
}

/// Weights of a loop that can be sampled.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    Base,
    Snapshot(u64),
    /// The last [`Driver::inflight_snapshot`] at the time of each sample.
    Inflight,
}

/// Handle of a loop. Commands run in the order of the calls, and the caller limits how many are open.
/// Without a handle or a [`Pending`], the job counts as abandoned.
#[derive(Clone, Debug)]
pub struct Driver {
    job: JobId,
    to_task: mpsc::UnboundedSender<(Work, Ticket)>,
    /// The task closes it when the loop ends.
    waiting: watch::Receiver<Option<String>>,
}

impl Driver {
    /// Starts to drive a job that has had no commands. Waits are told to the notices of `client`.
    #[must_use]
    pub fn start(client: &Client, job: JobId) -> Self {
        let (to_task, work) = mpsc::unbounded_channel();
        let (reason, waiting) = watch::channel(None);
        tokio::spawn(Task::new(client.clone(), job, work, reason).run());
        Self { job, to_task, waiting }
    }

    /// Returns the loop's job.
    #[must_use]
    pub fn job(&self) -> JobId {
        self.job
    }

    /// Returns why open requests do not advance.
    #[must_use]
    pub fn waiting(&self) -> Option<String> {
        self.waiting.borrow().clone()
    }

    /// Returns whether the loop takes no more requests.
    pub(crate) fn has_ended(&self) -> bool {
        self.waiting.has_changed().is_err()
    }

    /// Runs a forward pass or an optimizer step.
    pub fn send(&self, command: Command) -> Pending<Reply> {
        self.send_with_images(command.into())
    }

    /// Does the same as [`Self::send`]. Only a job that takes images may get any, because an older
    /// trainer would not count the command.
    pub(crate) fn send_with_images(&self, command: WithImages<Command>) -> Pending<Reply> {
        self.request(Work::Command(command), Ticket::Reply)
    }

    /// Copies the weights, and returns the id to sample from. The least recently used snapshot
    /// expires if there are too many.
    pub fn snapshot(&self) -> Pending<u64> {
        self.request(Work::snapshot(), Ticket::Sequence)
    }

    /// Takes a snapshot as the weights of [`Source::Inflight`].
    pub(crate) fn inflight_snapshot(&self) -> Pending<u64> {
        self.request(Work::InflightSnapshot, Ticket::Sequence)
    }

    /// Samples without waiting for earlier commands.
    pub fn sample(&self, sample: Sample) -> Pending<Reply> {
        self.request(Work::Sample(sample.into()), Ticket::Reply)
    }

    /// Samples from `source`. Unlike other requests, it is cancelled when its result is dropped.
    pub(crate) fn cancellable_sample(
        &self,
        source: Source,
        sample: WithImages<Sample>,
    ) -> Pending<Reply> {
        let work = match source {
            Source::Base => Work::Sample(sample.map(|it| Sample { snapshot: None, ..it })),
            Source::Snapshot(id) => {
                Work::Sample(sample.map(|it| Sample { snapshot: Some(id), ..it }))
            }
            Source::Inflight => Work::InflightSample(sample),
        };
        self.request(work, Ticket::Cancellable)
    }

    /// Stores a checkpoint under a name. Later commands wait for its upload.
    pub fn save(&self, path: SavedPath, ttl_seconds: Option<u64>, overwrite: bool) -> Pending<()> {
        let naming = Naming { path, ttl_seconds, overwrite };
        self.request(Work::Save, |done| Ticket::Save(naming, done))
    }

    /// Saves as [`Self::save`] does, then takes a snapshot of the same weights. A refused save takes
    /// none, so no other snapshot expires.
    pub fn save_with_snapshot(
        &self,
        path: SavedPath,
        ttl_seconds: Option<u64>,
        overwrite: bool,
    ) -> Pending<u64> {
        let naming = Naming { path, ttl_seconds, overwrite };
        self.request(Work::Save, |done| Ticket::SaveWithSnapshot(naming, done))
    }

    /// Ends the job with its last weights as the result, and drops open samples. It is an error if
    /// a step or a save is dropped.
    pub fn finish(&self, end: ScriptEnd) -> Pending<()> {
        self.request(Work::Finish(end), |done| Ticket::Finish(end, done))
    }

    fn request<T: Send + 'static>(
        &self,
        work: Work,
        ticket: impl FnOnce(oneshot::Sender<Result<T, DriverError>>) -> Ticket,
    ) -> Pending<T> {
        let (sender, result) = oneshot::channel();
        // A failure drops the ticket, which the future reports.
        let _ = self.to_task.send((work, ticket(sender)));
        let driver = self.clone();
        Box::pin(async move {
            let ended = |_| DriverError::Ended(format!("job {} has no driver", driver.job()));
            result.await.map_err(ended)?
        })
    }
}
