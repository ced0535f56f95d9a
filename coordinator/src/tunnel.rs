//! The coordinator's end of a server's tunnel: requests go in, and their answers come out.
//!
//! The task that reads a tunnel never waits for a client. Each answer has its own queue, which
//! credit limits to [`WINDOW_BYTES`].

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use fleetune_proto::serving::{PART_BYTES, WINDOW_BYTES};
use fleetune_proto::v1::from_server::Message;
use fleetune_proto::v1::{self, FromServer, ToServer, to_server};
use fleetune_shared::{Attempt, JobId};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

/// Maximum number of messages that wait for an agent. Above that, its tunnel is closed.
const MESSAGES_WAITING_MAX: usize = 4096;

/// Message for an agent, with what counts its memory until it is sent.
type Queued = (ToServer, Option<Arc<dyn Send + Sync>>);

/// Messages for an agent.
pub(crate) type Orders = Pin<Box<dyn Stream<Item = Result<ToServer, Status>> + Send>>;

/// Tunnel to one attempt of a server.
pub(crate) struct Tunnel(Mutex<Open>);

struct Open {
    /// `None` after the tunnel was closed.
    to_server: Option<mpsc::Sender<Queued>>,
    server: (JobId, Attempt),
    is_draining: bool,
    last_request: u64,
    answers: HashMap<u64, Pending>,
}

/// Answer that the server has not ended.
struct Pending {
    messages: mpsc::UnboundedSender<Message>,
    has_head: bool,
    /// Bytes that have arrived and were not credited.
    unread: usize,
    _visit: Box<dyn Send>,
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tunnel")
    }
}

impl Tunnel {
    /// Returns a tunnel, and the messages for its agent.
    pub(crate) fn open(server: (JobId, Attempt)) -> (Arc<Self>, Orders) {
        let (sender, receiver) = mpsc::channel(MESSAGES_WAITING_MAX);
        // The server may still send parts of the answers of an earlier tunnel.
        let last_request = uuid::Uuid::new_v4().as_u64_pair().0 >> 1;
        let (to_server, answers) = (Some(sender), HashMap::new());
        let open = Open { to_server, server, is_draining: false, last_request, answers };
        let orders = ReceiverStream::new(receiver).map(|(message, _)| Ok(message));
        (Arc::new(Self(Mutex::new(open))), Box::pin(orders))
    }

    pub(crate) fn server(&self) -> (JobId, Attempt) {
        self.0.lock().server
    }

    pub(crate) fn takes_requests(&self) -> bool {
        let open = self.0.lock();
        open.to_server.is_some() && !open.is_draining
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.lock().answers.is_empty()
    }

    /// Ends the tunnel. Its open answers are lost.
    pub(crate) fn close(&self) {
        let mut open = self.0.lock();
        open.to_server = None;
        let lost = std::mem::take(&mut open.answers);
        // Visits are dropped without the lock, here and below, because they take another one.
        drop(open);
        drop(lost);
    }

    /// Passes a message of the server to its answer. Returns `false` if it breaks the protocol.
    pub(crate) fn receive(&self, FromServer { request, message }: FromServer) -> bool {
        let mut open = self.0.lock();
        open.is_draining |= matches!(message, Some(Message::Draining(_)));
        // The client may have hung up.
        let Some((answer, message)) = open.answers.get_mut(&request).zip(message) else {
            return true;
        };
        let is_expected = match &message {
            Message::Head(_) => !std::mem::replace(&mut answer.has_head, true),
            Message::Data(data) => {
                answer.unread += data.len();
                answer.has_head && !data.is_empty() && answer.unread <= WINDOW_BYTES
            }
            Message::End(_) => true,
            Message::Hello(_) | Message::Draining(_) => false,
        };
        let is_end = matches!(message, Message::End(_));
        if is_expected {
            let _ = answer.messages.send(message);
        }
        let ended = is_end.then(|| open.answers.remove(&request));
        drop(open);
        drop(ended);
        is_expected
    }

    /// Sends a request. `visit` is dropped when the server has nothing more to do for it,
    /// and `permit` when its body has left the queue, which may be after a hang-up.
    pub(crate) fn ask(
        self: Arc<Self>,
        ask: v1::Ask,
        visit: Box<dyn Send>,
        permit: Arc<dyn Send + Sync>,
    ) -> Answer {
        let (sender, messages) = mpsc::unbounded_channel();
        let mut open = self.0.lock();
        open.last_request += 1;
        let request = open.last_request;
        let pending = Pending { messages: sender, has_head: false, unread: 0, _visit: visit };
        open.answers.insert(request, pending);
        drop(open);
        self.queue((ToServer::of(request, to_server::Message::Ask(ask)), Some(permit)));
        Answer { tunnel: self, request, messages, uncredited: 0 }
    }

    fn send(&self, message: ToServer) {
        self.queue((message, None));
    }

    fn queue(&self, message: Queued) {
        let sent = self.0.lock().to_server.as_ref().is_some_and(|to| to.try_send(message).is_ok());
        if !sent {
            self.close();
        }
    }

    fn credit(&self, request: u64, bytes: usize) {
        match self.0.lock().answers.get_mut(&request) {
            Some(answer) => answer.unread -= bytes,
            None => return,
        }
        self.send(ToServer::of(request, to_server::Message::Credit(bytes as u32)));
    }
}

/// Answer to one request. Dropping it tells the server that the client is gone.
pub(crate) struct Answer {
    tunnel: Arc<Tunnel>,
    request: u64,
    messages: mpsc::UnboundedReceiver<Message>,
    /// Bytes that were read since the last credit.
    uncredited: usize,
}

/// Reason why an answer is missing or incomplete.
pub(crate) enum Unanswered {
    /// The tunnel has ended. Another server can answer.
    Lost,
    /// The server or its agent gave up for this reason.
    Failed(String),
}

impl Answer {
    /// Waits until the server has taken the request. [`Self::poll_part`] then reads the whole body.
    pub(crate) async fn head(&mut self) -> Result<(), Unanswered> {
        match self.messages.recv().await {
            Some(Message::Head(_)) => Ok(()),
            _ => Err(Unanswered::Lost),
        }
    }

    /// Waits for the first event of a stream, or for a whole answer unless it is long.
    pub(crate) async fn begin(mut self) -> Result<Begun, Unanswered> {
        let (mut head, mut first) = (v1::Head::default(), Vec::new());
        let is_complete = loop {
            match self.messages.recv().await.ok_or(Unanswered::Lost)? {
                Message::Head(sent) => head = sent,
                Message::Data(data) => first.extend(data),
                Message::End(end) if end.error.is_empty() => break true,
                Message::End(end) => return Err(Unanswered::Failed(end.error)),
                Message::Hello(_) | Message::Draining(_) => {}
            }
            if first.len() >= if head.is_stream { 1 } else { WINDOW_BYTES - PART_BYTES } {
                break false;
            }
        };
        self.credit(first.len());
        Ok(Begun { head, first, rest: (!is_complete).then_some(self) })
    }

    /// Returns the next part after the beginning, `None` at the end, or why the answer broke off.
    pub(crate) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Vec<u8>>, Unanswered>> {
        Poll::Ready(match ready!(self.messages.poll_recv(context)) {
            Some(Message::Data(data)) => {
                self.credit(data.len());
                Ok(Some(data))
            }
            Some(Message::End(end)) if end.error.is_empty() => Ok(None),
            Some(Message::End(end)) => Err(Unanswered::Failed(end.error)),
            _ => Err(Unanswered::Lost),
        })
    }

    fn credit(&mut self, bytes: usize) {
        self.uncredited += bytes;
        if self.uncredited >= PART_BYTES {
            self.tunnel.credit(self.request, std::mem::take(&mut self.uncredited));
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        let pending = self.tunnel.0.lock().answers.remove(&self.request);
        if pending.is_some() {
            self.tunnel.send(ToServer::hang_up(self.request));
        }
    }
}

/// Answer whose beginning has arrived.
pub(crate) struct Begun {
    pub(crate) head: v1::Head,
    pub(crate) first: Vec<u8>,
    /// `None` if `first` is the whole answer.
    pub(crate) rest: Option<Answer>,
}
