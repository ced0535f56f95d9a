//! Thread of a node: it gives the consensus its ticks, its network and its snapshot files.
//!
//! Waiting inputs are processed together, so that many commands share one sync. If data cannot be
//! made durable or decoded, the thread ends with an error, and the process must end too.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use protobuf::Message as _;
use raft::prelude::{Message, MessageType};
use tokio::sync::mpsc::UnboundedSender;

use super::consensus::Consensus;
use super::error::NodeError;
use super::machine::Machine;
use super::protocol::{Event, Host, Input};
use super::storage::{KeyValue, SnapshotFolder};

/// Maximum number of inputs that are processed before the log is written.
const INPUTS_PER_ROUND_MAX: usize = 256;
/// Minimum time between two rounds of a single voter while each has more than one input. A single
/// command never waits. With several voters, commands gather while the others write.
const ROUND: Duration = Duration::from_millis(5);

/// Encoded raft message for another member.
#[derive(Debug)]
pub(crate) enum Outgoing {
    Message(Vec<u8>),
    /// The file of snapshot `index` must arrive before the message, and its fate must be reported
    /// to [`Node::report_snapshot`](super::Node::report_snapshot).
    Snapshot {
        index: u64,
        message: Vec<u8>,
    },
}

/// Sends messages to other members. They may be lost, repeated or reordered.
pub(crate) trait Network: Send + 'static {
    /// Returns `false` if the message is dropped. Never blocks.
    fn send(&mut self, to: u64, message: Outgoing) -> bool;
}

/// An input, or `None` to stop the thread.
pub(super) type Request<M> = Option<Input<M>>;

pub(super) struct ThreadHost<M: Machine, N> {
    pub(super) network: N,
    pub(super) snapshots: SnapshotFolder,
    pub(super) events: UnboundedSender<Event<M::Effect>>,
    pub(super) requests: Sender<Request<M>>,
    /// Thread that writes, or wrote, the last snapshot.
    pub(super) writer: Option<JoinHandle<()>>,
}

impl<M: Machine, N: Network> Host<M> for ThreadHost<M, N> {
    fn send(&mut self, message: Message) -> bool {
        let Ok(encoded) = message.write_to_bytes() else { return false };
        let outgoing = match message.msg_type {
            MessageType::MsgSnapshot => {
                let index = message.get_snapshot().get_metadata().index;
                Outgoing::Snapshot { index, message: encoded }
            }
            _ => Outgoing::Message(encoded),
        };
        self.network.send(message.to, outgoing)
    }

    fn write_snapshot(&mut self, index: u64, state: Arc<M>) {
        let (snapshots, requests) = (self.snapshots.clone(), self.requests.clone());
        let write = move || {
            let written = snapshots.write(index, |file| state.write(file));
            match &written {
                Ok(bytes) => tracing::debug!(index, bytes, "snapshot taken"),
                Err(error) => tracing::warn!(%error, "no snapshot is taken; the log grows"),
            }
            // Fails if the node has ended.
            let _ = requests.send(Some(Input::SnapshotWritten(written.ok())));
        };
        match thread::Builder::new().name("snapshot".into()).spawn(write) {
            Ok(writer) => self.writer = Some(writer),
            Err(error) => {
                tracing::warn!(%error, "no thread for a snapshot");
                let _ = self.requests.send(Some(Input::SnapshotWritten(None)));
            }
        }
    }

    fn discard_snapshots(&mut self, index: u64) {
        if let Err(error) = self.snapshots.discard_before(index) {
            tracing::warn!(%error, "old snapshots stay on the disk");
        }
    }

    fn draw_tag(&mut self) -> u64 {
        uuid::Uuid::new_v4().as_u64_pair().1
    }

    fn emit(&mut self, event: Event<M::Effect>) {
        // Fails if the receiver was dropped, because the process is stopping.
        let _ = self.events.send(event);
    }
}

/// Waits for the writer, so that the next process finds nobody at work in the folder.
impl<M: Machine, N> Drop for ThreadHost<M, N> {
    fn drop(&mut self) {
        if self.writer.take().is_some_and(|writer| writer.join().is_err()) {
            tracing::error!("the thread of a snapshot panicked");
        }
    }
}

/// Runs until a request asks to stop.
pub(super) fn run<M: Machine>(
    mut consensus: Consensus<M, impl KeyValue, impl Host<M>>,
    inbox: &Receiver<Request<M>>,
    tick: Duration,
) -> Result<(), NodeError> {
    let mut tick_at = Instant::now() + tick;
    let mut has_backlog = false;
    loop {
        let round_at = Instant::now();
        consensus.advance()?;
        match inbox.recv_timeout(tick_at.saturating_duration_since(Instant::now())) {
            Ok(Some(input)) => consensus.handle(input)?,
            Ok(None) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => {}
        }
        if std::mem::take(&mut has_backlog) && consensus.is_only_voter() {
            thread::sleep(ROUND.saturating_sub(round_at.elapsed()));
        }
        for request in inbox.try_iter().take(INPUTS_PER_ROUND_MAX - 1) {
            let Some(input) = request else { return Ok(()) };
            has_backlog = true;
            consensus.handle(input)?;
        }
        // One tick at most, however long the process was suspended. Otherwise, a suspension would
        // cause an election.
        if Instant::now() >= tick_at {
            consensus.handle(Input::Tick)?;
            tick_at = Instant::now() + tick;
        }
    }
}
