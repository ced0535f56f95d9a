//! Task of a driver: keeps a stream open, and carries out what the journal decides.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use fleetune_proto::client::loops::send_loop_frame;
use fleetune_proto::client::{LoopEvent, LoopStream};
use fleetune_proto::waiting::Waiting;
use fleetune_proto::{Client, ClientError, ErrorCode};
use fleetune_shared::loop_commands::{Reply, SNAPSHOTS_MAX};
use fleetune_shared::{JobId, SavedPath, ScriptEnd};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::DriverError;
use super::journal::{Action, Journal, Limits};
use super::work::Work;

const LIMITS: Limits = Limits { journal_bytes: 128 << 20, open_bytes: 8 << 20 };
/// Shortest time from the start of a request that fails to the start of the next.
const RETRY_EVERY: Duration = Duration::from_millis(300);
/// Interval at which the reason for a wait is renewed.
const NOTICE_EVERY: Duration = Duration::from_secs(1);

type Sender<T> = oneshot::Sender<Result<T, DriverError>>;

/// Receiver of the result of some work.
pub(super) enum Ticket {
    Reply(Sender<Reply>),
    /// Its sample is cancelled when the receiver is dropped.
    Cancellable(Sender<Reply>),
    /// Gets the number of its command.
    Sequence(Sender<u64>),
    Save(Naming, Sender<()>),
    /// Gets the id of the snapshot.
    SaveWithSnapshot(Naming, Sender<u64>),
    Finish(ScriptEnd, Sender<()>),
}

/// Name to give to a stored checkpoint.
pub(super) struct Naming {
    pub(super) path: SavedPath,
    pub(super) ttl_seconds: Option<u64>,
    pub(super) overwrite: bool,
}

impl Ticket {
    /// Returns whether its sample is cancelled. If not, the task is woken when that happens.
    fn is_cancelled(&mut self, context: &mut Context<'_>) -> bool {
        let Self::Cancellable(to) = self else { return false };
        to.poll_closed(context).is_ready()
    }

    /// Passes on the id and the reply of a request, unless its sender has left.
    fn complete(self, result: Result<(u64, Reply), DriverError>) {
        match self {
            Self::Reply(to) | Self::Cancellable(to) => _ = to.send(result.map(|(_, reply)| reply)),
            Self::Sequence(to) | Self::SaveWithSnapshot(_, to) => {
                _ = to.send(result.map(|(id, _)| id));
            }
            Self::Save(_, to) | Self::Finish(_, to) => _ = to.send(result.map(drop)),
        }
    }
}

/// Reason why a stream is not used any longer.
enum Break {
    /// The job has a new attempt.
    Outdated,
    /// Another stream can continue.
    Lost(String),
    Ended(String),
    /// All handles were dropped.
    Abandoned,
}

impl From<ClientError> for Break {
    fn from(error: ClientError) -> Self {
        if is_transient(&error) {
            Self::Lost(error.message)
        } else {
            Self::Ended(message_with_hint(error))
        }
    }
}

/// Returns whether a retry may succeed. A stream that breaks inside a message is an internal error
/// to gRPC.
fn is_transient(error: &ClientError) -> bool {
    matches!(error.code, ErrorCode::Unavailable | ErrorCode::Exhausted)
        || (error.code == ErrorCode::Internal && error.hint.is_none())
}

pub(super) struct Task {
    client: Client,
    job: JobId,
    work: mpsc::UnboundedReceiver<(Work, Ticket)>,
    journal: Journal<Ticket>,
    /// Reason why no trainer answers; `None` after a reply.
    unreachable: Option<String>,
    reason: watch::Sender<Option<String>>,
    waiting: Waiting,
}

impl Task {
    pub(super) fn new(
        client: Client,
        job: JobId,
        work: mpsc::UnboundedReceiver<(Work, Ticket)>,
        reason: watch::Sender<Option<String>>,
    ) -> Self {
        let (journal, waiting) = (Journal::new(LIMITS), client.waiting_for(format!("job {job}")));
        Self { client, job, work, journal, unreachable: None, reason, waiting }
    }

    /// Drives the loop to its end, then fails all open and later requests with the reason.
    pub(super) async fn run(mut self) {
        let error = loop {
            let begun = Instant::now();
            let Err(cause) = Box::pin(self.use_stream()).await;
            match cause {
                Break::Outdated => {}
                Break::Lost(why) if !self.work.is_closed() => self.pause(why, begun).await,
                Break::Ended(why) => break DriverError::Ended(why),
                Break::Lost(_) | Break::Abandoned => return,
            }
        };
        self.report_wait(None);
        drop(self.reason);
        self.journal.close().for_each(|ticket| ticket.complete(Err(error.clone())));
        while let Some((_, ticket)) = self.work.recv().await {
            ticket.complete(Err(error.clone()));
        }
    }

    async fn pause(&mut self, why: String, begun: Instant) {
        self.report_wait(Some(why.clone()));
        self.unreachable = Some(why);
        sleep_until(begun + RETRY_EVERY).await;
    }

    fn report_wait(&mut self, reason: Option<String>) {
        match &reason {
            Some(why) => self.waiting.failed(why),
            None => self.waiting.end(),
        }
        self.reason.send_replace(reason);
    }

    async fn use_stream(&mut self) -> Result<Infallible, Break> {
        self.journal.on_new_stream();
        let mut stream = self.waiting.during(pin!(self.client.open_loop(self.job))).await?;
        // The position comes first. It may show that no trainer is needed.
        self.on_event(stream.next().await?)?;
        let mut notices = interval(NOTICE_EVERY);
        notices.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.act(&stream).await?;
            self.unreachable.take_if(|_| !self.journal.needs_trainer());
            self.report_wait(
                self.unreachable.clone().or_else(|| self.journal.delay().map(Into::into)),
            );
            tokio::select! {
                event = stream.next() => self.on_event(event?)?,
                work = self.work.recv() => {
                    let (work, ticket) = work.ok_or(Break::Abandoned)?;
                    self.journal.push(work, ticket);
                }
                () = cancel_samples(&mut self.journal) => {}
                _ = notices.tick() => {}
            }
        }
    }

    fn on_event(&mut self, event: LoopEvent) -> Result<(), Break> {
        let job = self.job;
        let ended = |why| Break::Ended(format!("job {job}: {why}"));
        match event {
            LoopEvent::Position { attempt, stored } => {
                let is_outdated = self.journal.on_position(attempt, stored).map_err(ended)?;
                if is_outdated {
                    return Err(Break::Outdated);
                }
            }
            LoopEvent::Waiting(why) => self.unreachable = Some(why),
            LoopEvent::Reply(id, reply) => {
                self.unreachable = None;
                self.journal.on_reply(id, reply).map_err(ended)?;
            }
        }
        Ok(())
    }

    async fn act(&mut self, stream: &LoopStream) -> Result<(), Break> {
        while let Some(action) = self.journal.next_action() {
            match action {
                Action::Send(id, request) => send_loop_frame(stream, id, &request.encode()),
                Action::Withdraw(id) => send_loop_frame(stream, id, &[]),
                Action::Answer(ticket, _, Reply::Refused(why)) => {
                    ticket.complete(Err(DriverError::Refused(why)));
                }
                Action::Answer(ticket, id, reply) => ticket.complete(Ok((id, reply))),
                Action::Expired(ticket) => ticket.complete(Err(DriverError::Expired(format!(
                    "these weights have expired: a loop keeps the {SNAPSHOTS_MAX} snapshots that \
                     were last made or sampled; sample from a newer one, or give long episodes a \
                     sampler with `kind=\"inflight\"`"
                )))),
                Action::Stored(ticket, sequence) => {
                    Box::pin(self.on_stored(ticket, sequence)).await?;
                }
            }
        }
        Ok(())
    }

    /// Completes a save or a finish.
    async fn on_stored(&mut self, ticket: Ticket, sequence: u64) -> Result<(), Break> {
        match ticket {
            Ticket::Save(naming, done) => _ = done.send(self.name(&naming, sequence).await),
            Ticket::SaveWithSnapshot(naming, done) => match self.name(&naming, sequence).await {
                Ok(()) => self.journal.snapshot_stored(Ticket::Sequence(done)),
                Err(error) => _ = done.send(Err(error)),
            },
            Ticket::Finish(end, done) => {
                _ = done.send(self.finish(end).await);
                return Err(Break::Ended(format!("job {} has finished", self.job)));
            }
            Ticket::Reply(_) | Ticket::Cancellable(_) | Ticket::Sequence(_) => {
                ticket.complete(Ok((sequence, Reply::Done)));
            }
        }
        Ok(())
    }

    async fn name(&mut self, naming: &Naming, sequence: u64) -> Result<(), DriverError> {
        let (client, Naming { path, ttl_seconds, overwrite }) = (self.client.clone(), naming);
        self.retry(|| client.name_checkpoint(path, sequence, *ttl_seconds, *overwrite)).await
    }

    async fn finish(&mut self, end: ScriptEnd) -> Result<(), DriverError> {
        let (client, job) = (self.client.clone(), self.job);
        self.retry(|| end_job(&client, job, end)).await?;
        if self.journal.has_unstored_work() {
            return Err(DriverError::Ended(format!(
                "job {job} has ended without the steps and saves that were waiting for a GPU"
            )));
        }
        Ok(())
    }

    /// Repeats a request for as long as its errors are transient.
    async fn retry<T, F>(&mut self, request: impl Fn() -> F) -> Result<(), DriverError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            let begun = Instant::now();
            let Err(error) = request().await else { return Ok(()) };
            if !is_transient(&error) || self.work.is_closed() {
                return Err(DriverError::Refused(message_with_hint(error)));
            }
            self.pause(error.message, begun).await;
        }
    }
}

/// Waits until samples are cancelled, and drops them from the journal. Cancel-safe.
async fn cancel_samples(journal: &mut Journal<Ticket>) {
    poll_fn(|context| match journal.cancel_samples(|ticket| ticket.is_cancelled(context)) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

async fn end_job(client: &Client, job: JobId, end: ScriptEnd) -> Result<(), ClientError> {
    client.finish_loop(job, end).await?;
    let mut changes = client.watch_jobs(&[job]);
    while changes.next().await?.is_some() {}
    Ok(())
}

/// Returns an error of the fleet as one message, since the SDK has no field for a hint.
pub(crate) fn message_with_hint(error: ClientError) -> String {
    match error.hint {
        Some(hint) => format!("{}; {hint}", error.message),
        None => error.message,
    }
}
