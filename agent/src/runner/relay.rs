//! Relay of requests between the coordinator and a server or a loop's trainer, which have no network.
//!
//! ```text
//!   coordinator ◀══ tunnel, opened from here ══▶ relay ◀══ socket ══▶ server (`crate::server`)
//!                                                  └─▶ adapters on disk, before their requests
//! ```
//!
//! The coordinator limits the open requests, and its credit limits their answers. A request is passed on
//! only when the socket can take it, so one whose client hangs up before that leaves nothing behind.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_proto::client::Client;
use fleetune_proto::v1::serving_client::ServingClient;
use fleetune_proto::v1::{self, FromServer, ToServer, from_server, to_server};
use fleetune_proto::waiting::Waiting;
use fleetune_shared::{ByteSize, JobSpec};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tracing::warn;

use super::adapter_folders::{AdapterFolder, AdapterFolders};
use super::{AttemptReporter, Control, release_requested};
use crate::attempt::AttemptId;
use crate::frames::{self, Outbox, Permit};
use crate::link;

/// Pause before a tunnel is opened again.
const PAUSE: Duration = Duration::from_millis(300);
/// Longest time for open requests after the server was asked to leave.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Messages that wait for the tunnel.
const MESSAGES_WAITING_MAX: usize = 64;

/// Limits of a job's relay.
pub(super) struct Limits {
    /// Memory for the adapters that requests name.
    pub(super) adapter_bytes: ByteSize,
    /// Longest time for open requests after a request to release the job.
    pub(super) drain: Duration,
}

impl Limits {
    /// Returns `None` for a job that takes no requests.
    pub(super) fn of(spec: &JobSpec) -> Option<Self> {
        if spec.kind().is_scripted() {
            // Its gateway repeats open requests, and its checkpoint needs the time.
            return Some(Self { adapter_bytes: ByteSize(0), drain: Duration::ZERO });
        }
        Some(Self { adapter_bytes: spec.server()?.adapter_bytes, drain: DRAIN_MAX })
    }
}

/// Starts the relay of an attempt, and returns the server's stdin. The relay closes that after a
/// request to release the job, when the open requests are answered.
pub(super) fn start(
    reporter: &AttemptReporter,
    client: Client,
    adapters: AdapterFolders,
    drain: Duration,
    control: watch::Receiver<Control>,
) -> io::Result<(Stdio, AbortOnDropHandle<()>)> {
    let (own, theirs) = std::os::unix::net::UnixStream::pair()?;
    own.set_nonblocking(true)?;
    let (reader, writer) = UnixStream::from_std(own)?.into_split();
    let (to_server, unwritten) = Outbox::new();
    let (read, from_server) = mpsc::channel(MESSAGES_WAITING_MAX);
    let (adapters, mut released) = (Arc::new(adapters), control.clone());
    let (open, fetches) = (HashMap::new(), JoinSet::new());
    let (id, waiting) = (reporter.id, reporter.client.waiting_for("a tunnel to the coordinator"));
    let relay =
        Relay { id, client, waiting, adapters, control, to_server, from_server, open, fetches };
    let drained = async move {
        let deadline = release_requested(&mut released).await.deadline_after(Instant::now());
        sleep(drain.min(deadline.saturating_duration_since(Instant::now()) / 2)).await;
    };
    let task = tokio::spawn(async move {
        tokio::select! {
            () = relay.run() => {}
            () = drained => {}
            _ = frames::write_all(writer, unwritten) => {}
            Err(error) = frames::read_all(reader, read) => warn!("attempt {id}: {error}"),
        }
    });
    Ok((OwnedFd::from(theirs).into(), AbortOnDropHandle::new(task)))
}

/// Request whose answer has not ended.
enum Open {
    Fetching(AbortHandle),
    /// The server has it, and may read its adapter.
    Asked {
        _adapter: Option<Arc<AdapterFolder>>,
    },
}

/// Number of a request, the request with its permit, and its adapter on disk.
type Fetched = (u64, v1::Ask, Permit, Result<Option<Arc<AdapterFolder>>, String>);

struct Relay {
    id: AttemptId,
    client: Client,
    waiting: Waiting,
    adapters: Arc<AdapterFolders>,
    control: watch::Receiver<Control>,
    to_server: Outbox<ToServer>,
    from_server: mpsc::Receiver<FromServer>,
    open: HashMap<u64, Open>,
    fetches: JoinSet<Fetched>,
}

impl Relay {
    async fn run(mut self) {
        // The server's first message says that the model is loaded.
        tokio::select! {
            _ = release_requested(&mut self.control) => return,
            loaded = self.from_server.recv() => if loaded.is_none() { return },
        }
        while let Err(status) = self.tunnel().await {
            self.waiting.failed(&link::describe(&status));
            self.client.note_failure(&status);
            for request in self.open.keys().copied().collect::<Vec<_>>() {
                self.hang_up(request);
            }
            tokio::select! {
                _ = release_requested(&mut self.control) => return,
                () = sleep(PAUSE) => {}
            }
        }
    }

    /// Relays over one tunnel. Returns `Ok` when the server has ended or is drained.
    async fn tunnel(&mut self) -> Result<(), Status> {
        let (up, outbound) = mpsc::channel(MESSAGES_WAITING_MAX);
        let closed = || Status::unavailable("the coordinator closed the tunnel");
        let hello = v1::TunnelHello { job: self.id.job.0, attempt: self.id.attempt.0 };
        up.send(FromServer::of(0, from_server::Message::Hello(hello)))
            .await
            .map_err(|_| closed())?;
        let mut serving = ServingClient::new(self.client.transport())
            .max_decoding_message_size(frames::MESSAGE_BYTES_MAX);
        let opening = pin!(serving.tunnel(ReceiverStream::new(outbound)));
        let mut down = self.waiting.during(opening).await?.into_inner();
        self.waiting.end();
        let mut is_draining = false;
        while !(is_draining && self.open.is_empty()) {
            let message = tokio::select! {
                message = down.message() => {
                    self.on_order(message?.ok_or_else(closed)?);
                    None
                }
                message = self.from_server.recv() => match message {
                    Some(message) => self.on_answer(message),
                    None => break,
                },
                Some(fetched) = next_finished(&mut self.fetches) => self.on_fetched(fetched),
                _ = release_requested(&mut self.control), if !is_draining => {
                    is_draining = true;
                    Some(FromServer::of(0, from_server::Message::Draining(v1::Draining {})))
                }
            };
            if let Some(message) = message {
                up.send(message).await.map_err(|_| closed())?;
            }
        }
        // The coordinator closes its side after it has read everything.
        drop(up);
        while let Ok(Some(_)) = down.message().await {}
        Ok(())
    }

    fn on_order(&mut self, order: ToServer) {
        let request = order.request;
        match order.message {
            Some(to_server::Message::Ask(ask)) => {
                let (adapters, outbox) = (Arc::clone(&self.adapters), self.to_server.clone());
                let fetch = self.fetches.spawn(async move {
                    let folder = match &ask.adapter {
                        Some(adapter) => Box::pin(adapters.provide(adapter)).await.map(Some),
                        None => Ok(None),
                    };
                    let permit = outbox.reserve(ask.body.len()).await;
                    (request, ask, permit, folder)
                });
                self.open.insert(request, Open::Fetching(fetch));
            }
            Some(to_server::Message::HangUp(_)) => self.hang_up(request),
            Some(to_server::Message::Credit(_)) => self.to_server.send(order, None),
            None => {}
        }
    }

    fn hang_up(&mut self, request: u64) {
        match self.open.remove(&request) {
            Some(Open::Fetching(fetch)) => fetch.abort(),
            Some(Open::Asked { .. }) => self.to_server.send(ToServer::hang_up(request), None),
            None => {}
        }
    }

    /// Passes a request on. Returns its end if its adapter is missing.
    fn on_fetched(&mut self, (request, ask, permit, folder): Fetched) -> Option<FromServer> {
        self.open.remove(&request)?;
        match folder {
            Ok(folder) => {
                self.open.insert(request, Open::Asked { _adapter: folder });
                self.to_server.send(ToServer::of(request, to_server::Message::Ask(ask)), permit);
                None
            }
            Err(error) => {
                Some(FromServer::end(request, format!("the adapter is missing: {error}")))
            }
        }
    }

    /// Returns a message of the server if its request is open.
    fn on_answer(&mut self, message: FromServer) -> Option<FromServer> {
        let is_open = match message.message {
            Some(from_server::Message::End(_)) => self.open.remove(&message.request).is_some(),
            _ => self.open.contains_key(&message.request),
        };
        is_open.then_some(message)
    }
}

/// Waits for the next task that was not aborted; `None` if none is left. Cancel-safe.
///
/// A `select!` stops polling a branch whose pattern does not match, so it must never see an aborted
/// task: the others would wait until some other branch wakes it.
async fn next_finished<T: 'static>(tasks: &mut JoinSet<T>) -> Option<T> {
    loop {
        match tasks.join_next().await? {
            Ok(value) => return Some(value),
            Err(error) if error.is_cancelled() => {}
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_that_hangs_up_during_its_fetch_holds_up_no_other() {
        let mut fetches = JoinSet::new();
        let (hung_up, dropped) = tokio::sync::oneshot::channel::<()>();
        let first = fetches.spawn(async move {
            let _held = hung_up;
            std::future::pending().await
        });
        fetches.spawn(async { dropped.await.is_err() });
        first.abort();
        assert_eq!(next_finished(&mut fetches).await, Some(true));
        assert_eq!(next_finished(&mut fetches).await, None);
    }
}
