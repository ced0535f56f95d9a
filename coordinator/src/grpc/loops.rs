//! Streams between gateways and the trainers of their loops (`loops.proto`). The coordinator passes
//! the data on without reading it, and holds about one window of it in each direction.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::serving::WINDOW_BYTES;
use fleetune_proto::v1::{self, from_loop::Message, loops_server};
use fleetune_scheduler::state::{Command, Job, LoopChange, Phase, Refusal};
use fleetune_shared::JobId;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};

use super::Stream;
use super::service::{Call, Reply, service};
use super::serving::HELLO_TIMEOUT;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, Views, control};
use crate::serving::Quota;
use crate::tasks::spawn;
use crate::tunnel::{Answer, Tunnel, Unanswered};

/// Part of the quota that one loop takes: a window for each direction.
pub const LOOP_BYTES: usize = 2 * WINDOW_BYTES;
/// Interval at which a waiting gateway is told the reason.
const EXPLAIN_EVERY: Duration = Duration::from_secs(1);
/// Messages that wait for a slow gateway.
const MESSAGES_WAITING_MAX: usize = 4;

pub(super) struct Loops {
    coordinator: Arc<Coordinator>,
    quota: Quota,
}

impl Loops {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator, quota: Quota::default() }
    }
}

service!(loops_server::Loops for Loops {
    drive(Streaming<v1::ToLoop>) -> Stream<v1::FromLoop> as DriveStream;
});

impl Loops {
    async fn drive(&self, call: Call<Streaming<v1::ToLoop>>) -> Reply<Stream<v1::FromLoop>> {
        let Call { caller, request: mut requests, .. } = call;
        let permit = self.quota.admit(caller.to_string(), LOOP_BYTES).ok_or(Error::Busy)?;
        let Ok(Ok(Some(first))) = timeout(HELLO_TIMEOUT, requests.message()).await else {
            return Err(Error::TooSlow("a loop's stream begins with its job".into()));
        };
        let (coordinator, job) = (Arc::clone(&self.coordinator), JobId(first.job));
        let owned = control::own_job(&coordinator, &caller, job, "send it commands").await?;
        let settings = owned.spec.common().recipe().and_then(|recipe| recipe.loop_settings());
        let settings = settings.ok_or_else(|| Error::Invalid(format!("job {job} is no loop")))?;
        let (to_gateway, messages) = mpsc::channel(MESSAGES_WAITING_MAX);
        let session = Session { coordinator, caller, job, to_gateway, permit: Arc::new(permit) };
        spawn(session.run(requests, settings.disconnect));
        Ok(messages.into())
    }
}

/// One stream of a gateway.
struct Session {
    coordinator: Arc<Coordinator>,
    caller: Caller,
    job: JobId,
    to_gateway: mpsc::Sender<Result<v1::FromLoop, Status>>,
    /// Part of the quota, which also covers data that still waits in the tunnel.
    permit: Arc<dyn Send + Sync>,
}

impl Session {
    async fn run(self, requests: Streaming<v1::ToLoop>, disconnect: Duration) {
        let Err(error) = tokio::select! {
            biased;
            () = self.to_gateway.closed() => return,
            () = self.coordinator.stopping.cancelled() => Err(Error::Stopping),
            never = self.attend(disconnect) => Ok(never),
            ended = self.report_positions() => ended,
            ended = self.relay(requests) => ended,
        };
        let _ = self.to_gateway.send(Err(error.into())).await;
    }

    async fn send(&self, message: Message) {
        // `run` notices a closed stream.
        let _ = self.to_gateway.send(Ok(v1::FromLoop { message: Some(message) })).await;
    }

    fn read_job<T>(&self, read: impl FnOnce(&Job) -> T) -> Result<T, Error> {
        let found = self.coordinator.state(|state| state.job(self.job).map(read));
        Ok(found.ok_or(Refusal::UnknownJob(self.job))?)
    }

    /// Keeps the job from being stopped after `disconnect` without a gateway.
    async fn attend(&self, disconnect: Duration) -> Infallible {
        loop {
            self.coordinator.gateways.attend(self.job);
            sleep(disconnect / 20).await;
        }
    }

    /// Reports each new attempt and checkpoint until the job ends.
    async fn report_positions(&self) -> Result<Infallible, Error> {
        let changes = self.coordinator.watchers.subscribe([self.job].into());
        let mut reported = None;
        loop {
            if let Some(why) = self.read_job(Job::loop_ending)? {
                return Err(Error::Superseded(why));
            }
            let position = self.read_job(|job| v1::LoopPosition {
                attempt: job.attempt.0,
                stored: job.stored_sequence(),
            })?;
            if reported.replace(position) != Some(position) {
                self.send(Message::Position(position)).await;
            }
            changes.wait_for_change().await;
            changes.take();
        }
    }

    /// Connects to the trainer at the first request, and relays until either side is lost.
    async fn relay(&self, mut requests: Streaming<v1::ToLoop>) -> Result<Infallible, Error> {
        let mut data = receive(&mut requests).await?;
        let tunnel = self.reach_trainer().await?;
        let path = uuid::Uuid::new_v4().to_string();
        let ask = |body| {
            let ask = v1::Ask { path: path.clone(), body, ..v1::Ask::default() };
            Arc::clone(&tunnel).ask(ask, Box::new(()), Arc::clone(&self.permit))
        };
        let mut replies = ask(Vec::new());
        replies.head().await.map_err(lost)?;
        let relay_requests = async {
            loop {
                // The wait for each acknowledgement keeps the parts in order and limits their memory.
                ask(data).begin().await.map_err(lost)?;
                data = receive(&mut requests).await?;
            }
        };
        tokio::select! {
            ended = relay_requests => ended,
            ended = self.relay_replies(replies) => ended,
        }
    }

    async fn relay_replies(&self, mut replies: Answer) -> Result<Infallible, Error> {
        while let Some(part) = poll_fn(|context| replies.poll_part(context)).await.map_err(lost)? {
            self.send(Message::Data(part)).await;
        }
        Err(lost(Unanswered::Lost))
    }

    /// Waits until a trainer has loaded the model, and queues the job if it is idle.
    async fn reach_trainer(&self) -> Result<Arc<Tunnel>, Error> {
        let (coordinator, job) = (&self.coordinator, self.job);
        let changes = coordinator.watchers.subscribe([job].into());
        let mut opened = coordinator.servers.opened.subscribe();
        loop {
            let running = self.read_job(|it| it.is_running().then_some((job, it.attempt)))?;
            let tunnel = coordinator.servers.tunnel(job);
            if let Some(tunnel) = tunnel.filter(|tunnel| Some(tunnel.server()) == running) {
                return Ok(tunnel);
            }
            if self.read_job(|job| matches!(job.phase, Phase::Paused { .. }))? {
                let (change, now_ms) = (LoopChange::Wake, coordinator.clock.now_ms());
                coordinator.propose(&Command::Loop { job, change, now_ms }).await?;
            }
            tokio::select! {
                () = changes.wait_for_change() => drop(changes.take()),
                _ = opened.changed() => {}
                () = sleep(EXPLAIN_EVERY) => self.explain().await?,
            }
        }
    }

    async fn explain(&self) -> Result<(), Error> {
        let (job, caller) = (self.job, self.caller.clone());
        let read = self.coordinator.read_local(move |it| Views::new(it, &caller).explain(job));
        let summary = read.await??.summary;
        self.send(Message::Waiting(summary)).await;
        Ok(())
    }
}

/// Waits for data of the gateway, and returns all that has arrived, up to about a window.
async fn receive(requests: &mut Streaming<v1::ToLoop>) -> Result<Vec<u8>, Error> {
    let mut data = Vec::new();
    while data.len() < WINDOW_BYTES {
        let received = tokio::select! {
            biased;
            received = requests.message() => received,
            () = ready(()), if !data.is_empty() => break,
        };
        let broken = |why: &str| Error::Unavailable(format!("the gateway's stream: {why}"));
        let message = received.map_err(|status| broken(status.message()))?;
        data.extend(message.ok_or_else(|| broken("closed"))?.data);
    }
    Ok(data)
}

fn lost(why: Unanswered) -> Error {
    match why {
        Unanswered::Lost => Error::Unavailable("the connection to the trainer has ended".into()),
        Unanswered::Failed(why) => Error::Invalid(why),
    }
}
