//! Streams of a job's state, metrics and log.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::routes::messages::{self, JobEvent, JobsChanged};
use fleetune_proto::v1;
use fleetune_shared::JobId;
use fleetune_shared::view::{JobPhase, JobSummary, JobView};
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tonic::Status;

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::{LogLine, Tail, TimelineEntry};
use crate::requests::{Caller, views};
use crate::tasks::spawn_blocking;
use crate::watchers::Subscription;

/// Time after which a client that reads nothing is considered gone.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Interval for checking why a job waits. The reason changes with other jobs and with connected
/// agents.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time during which changes of several jobs are collected for one message.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// Interval for sending the steps of several running jobs.
const STEPS_EVERY: Duration = Duration::from_secs(1);

type Sender<T> = mpsc::Sender<Result<T, Status>>;

/// The client is gone, or the stream is complete.
pub(super) struct StreamClosed;

async fn send<T>(sender: &Sender<T>, what: Result<T, Status>) -> Result<(), StreamClosed> {
    sender.send_timeout(what, IDLE_MAX).await.map_err(|_| StreamClosed)
}

/// Sends all remaining lines of a reader, whose batches `next` returns.
async fn send_remaining<R: Send + 'static, L: Send + 'static, T>(
    mut reader: R,
    next: fn(&mut R) -> Vec<L>,
    sender: &Sender<T>,
    message: impl Fn(L) -> T,
) -> Result<R, StreamClosed> {
    loop {
        let read = spawn_blocking(move || (next(&mut reader), reader)).await;
        let (batch, again) = read.map_err(|_| StreamClosed)?;
        reader = again;
        if batch.is_empty() {
            return Ok(reader);
        }
        for line in batch {
            send(sender, Ok(message(line))).await?;
        }
    }
}

/// Wakes when a job has changed or its journal has new lines.
struct JobChanges {
    coordinator: Arc<Coordinator>,
    changes: Subscription,
    journal: watch::Receiver<u64>,
}

impl JobChanges {
    fn of(coordinator: &Arc<Coordinator>, id: JobId) -> Self {
        Self {
            coordinator: Arc::clone(coordinator),
            changes: coordinator.watchers.subscribe([id].into()),
            journal: coordinator.journal.changes(id),
        }
    }

    /// Marks all changes so far as seen. Returns whether the job itself has changed.
    fn seen(&mut self) -> bool {
        self.journal.borrow_and_update();
        !self.changes.take().is_empty()
    }

    /// Waits for a change, at most for `at_most`.
    async fn wait<T>(&mut self, sender: &Sender<T>, at_most: Duration) -> Result<(), StreamClosed> {
        tokio::select! {
            over = stopped(&self.coordinator, sender) => Err(over),
            () = self.changes.wait_for_change() => Ok(()),
            _ = self.journal.changed() => Ok(()),
            () = tokio::time::sleep(at_most) => Ok(()),
        }
    }
}

/// Waits until the client is gone or the coordinator stops. Sends an error if the coordinator
/// stops.
async fn stopped<T>(coordinator: &Coordinator, sender: &Sender<T>) -> StreamClosed {
    tokio::select! {
        () = coordinator.stopping.cancelled() => {
            let _ = send(sender, Err(Error::Stopping.into())).await;
        }
        () = sender.closed() => {}
    }
    StreamClosed
}

/// Sends a job and all its changes, its metrics and, on request, its log and sample answers until
/// the job has ended.
pub(super) async fn job(
    coordinator: Arc<Coordinator>,
    caller: Caller,
    id: JobId,
    with_log: bool,
    sender: Sender<JobEvent>,
) -> Result<(), StreamClosed> {
    let mut changes = JobChanges::of(&coordinator, id);
    let mut timeline = coordinator.journal.timeline(id, with_log);
    let mut shown: Option<JobView> = None;
    let mut samples_sent = None;
    let mut phase = JobPhase::Queued;
    loop {
        // The reason why a job waits changes without the job. The state is read before the journal,
        // so that all lines that were written before the job ended are sent.
        let view = match changes.seen() || phase == JobPhase::Queued {
            true => Some(view_of(&coordinator, &caller, id).await.ok_or(StreamClosed)?),
            false => None,
        };
        let message = |entry| match entry {
            TimelineEntry::Log(line) => JobEvent::Log(log_line(line)),
            TimelineEntry::Step(metrics) => JobEvent::Metrics(metrics),
        };
        timeline = send_remaining(timeline, |it| it.next(), &sender, message).await?;
        if with_log {
            let read = coordinator.read_local(move |it| it.journal.samples(id)).await;
            let samples = read.map_err(|_| StreamClosed)?;
            if let Some(new) = samples.filter(|samples| Some(samples) != samples_sent.as_ref()) {
                samples_sent = Some(new.clone());
                send(&sender, Ok(JobEvent::Samples(new))).await?;
            }
        }
        if let Some(view) = view {
            phase = view.phase;
            // Metrics are separate events.
            let mut unmeasured = view.clone();
            unmeasured.latest = None;
            unmeasured.rewards = None;
            if shown.as_ref() != Some(&unmeasured) {
                shown = Some(unmeasured);
                send(&sender, Ok(JobEvent::Job(Box::new(view)))).await?;
            }
        }
        if phase.is_final() {
            return Ok(());
        }
        let at_most = if phase == JobPhase::Queued { POLL_INTERVAL } else { Duration::MAX };
        changes.wait(&sender, at_most).await?;
    }
}

async fn view_of(coordinator: &Arc<Coordinator>, caller: &Caller, id: JobId) -> Option<JobView> {
    views::read_again(coordinator, caller, move |views| views.job(id)).await.ok()?
}

/// Sends several jobs, then those that have changed, until all have ended.
pub(super) async fn jobs(
    coordinator: Arc<Coordinator>,
    caller: Caller,
    mut left: BTreeSet<JobId>,
    sender: Sender<JobsChanged>,
) -> Result<(), StreamClosed> {
    let changes = coordinator.watchers.subscribe(left.clone());
    let (mut changed, mut running) = (left.clone(), BTreeSet::new());
    let mut shown: HashMap<JobId, JobSummary> = HashMap::new();
    let mut steps_due = tokio::time::interval(STEPS_EVERY);
    steps_due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let ids = changed.clone();
        let summaries =
            views::read_again(&coordinator, &caller, move |views| views.summaries(&ids));
        let mut jobs = summaries.await.map_err(|_| StreamClosed)?;
        let mut removed = changed;
        for job in &jobs {
            removed.remove(&job.id);
            match job.phase {
                JobPhase::Running => _ = running.insert(job.id),
                _ => _ = running.remove(&job.id),
            }
        }
        let ended = jobs.iter().filter(|job| job.phase.is_final()).map(|job| job.id);
        for id in ended.chain(removed.iter().copied()) {
            left.remove(&id);
        }
        jobs.retain(|job| shown.insert(job.id, job.clone()).as_ref() != Some(job));
        if !jobs.is_empty() || !removed.is_empty() {
            let removed = removed.into_iter().collect();
            send(&sender, Ok(JobsChanged { jobs, removed })).await?;
        }
        if left.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(DEBOUNCE).await;
        tokio::select! {
            over = stopped(&coordinator, &sender) => return Err(over),
            () = changes.wait_for_change() => changed = changes.take(),
            _ = steps_due.tick(), if !running.is_empty() => changed = running.clone(),
        }
    }
}

/// Sends the metrics of all steps so far.
pub(super) async fn metrics(
    coordinator: Arc<Coordinator>,
    id: JobId,
    sender: Sender<v1::StepMetrics>,
) {
    let Ok(steps) = spawn_blocking(move || coordinator.journal.steps(id)).await else { return };
    for step in steps {
        if send(&sender, Ok(step.into())).await.is_err() {
            return;
        }
    }
}

/// Sends a job's log and, with `follow`, all new lines until the job has ended.
pub(super) async fn logs(
    coordinator: Arc<Coordinator>,
    id: JobId,
    follow: bool,
    sender: Sender<messages::LogLine>,
) -> Result<(), StreamClosed> {
    let mut changes = JobChanges::of(&coordinator, id);
    let mut log = coordinator.journal.log_tail(id);
    loop {
        changes.seen();
        let ended = coordinator.state(|state| state.job(id).is_none_or(|job| job.is_final()));
        log = send_remaining(log, Tail::next, &sender, log_line).await?;
        if ended || !follow {
            return Ok(());
        }
        changes.wait(&sender, Duration::MAX).await?;
    }
}

fn log_line(line: LogLine) -> messages::LogLine {
    messages::LogLine { attempt: line.attempt, at_ms: line.at_ms, text: line.text }
}
