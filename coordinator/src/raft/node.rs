//! Handle of a node, for any task or thread.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use protobuf::Message as _;
use raft::prelude::{Message, MessageType};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Semaphore, oneshot, watch};

use super::consensus::Consensus;
use super::error::{NodeError, ProposeError};
use super::machine::{Machine, MachineError, Proposal};
use super::members::{MemberChange, Members};
use super::protocol::{
    ChangeOutcome, Delivery, Event, Input, NodeSettings, Published, Received, ReplySender, Status,
};
use super::storage::{KeyValue, Log, SnapshotFolder};
use super::thread::{self, Network, Request, ThreadHost};

/// Maximum number of commands that are proposed but not applied.
const PROPOSALS_IN_FLIGHT_MAX: usize = 1024;

/// Fate of a snapshot for another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotOutcome {
    Arrived,
    Lost,
    /// The file does not match its checksum. The node writes a new one.
    Damaged,
}

/// Handle of a running node. Dropping it stops the node.
pub(crate) struct Node<M: Machine> {
    id: u64,
    requests: mpsc::Sender<Request<M>>,
    permits: Semaphore,
    published: Arc<Published<M>>,
    snapshots: SnapshotFolder,
    timeout: Duration,
}

/// Receives the result of a node when it has ended.
pub(crate) struct Ended(oneshot::Receiver<Result<(), NodeError>>);

impl Ended {
    pub(crate) async fn wait(&mut self) -> Result<(), NodeError> {
        (&mut self.0).await.unwrap_or(Err(NodeError::Panicked))
    }
}

/// Reads the state of a snapshot. Index 0 is the empty state of a node that has just joined.
fn read_state<M: Machine>(snapshots: &SnapshotFolder, index: u64) -> Result<M, NodeError> {
    if index == 0 {
        return Ok(M::default());
    }
    M::restore(snapshots.read(index)?).map_err(|source| NodeError::Snapshot { index, source })
}

impl<M: Machine> Node<M> {
    /// Reads the last snapshot, applies the committed entries after it, and starts the thread.
    pub(crate) fn start(
        log: Log<impl KeyValue>,
        snapshots: SnapshotFolder,
        network: impl Network,
        settings: &NodeSettings,
        events: UnboundedSender<Event<M::Effect>>,
    ) -> Result<(Self, Ended), NodeError> {
        let (id, machine) = (log.identity().node, read_state(&snapshots, log.snapshot().index)?);
        let (requests, inbox) = mpsc::channel();
        let host = ThreadHost {
            network,
            snapshots: snapshots.clone(),
            events,
            requests: requests.clone(),
            writer: None,
        };
        let consensus = Consensus::start(log, machine, host, settings)?;
        let published = Arc::clone(&consensus.published);
        let (ended, wait) = oneshot::channel();
        let NodeSettings { tick, timeout, .. } = *settings;
        // Sending fails if the receiver was dropped, which is not an error.
        let run = move || _ = ended.send(thread::run(consensus, &inbox, tick));
        std::thread::Builder::new().name("raft".into()).spawn(run).map_err(NodeError::Thread)?;
        let permits = Semaphore::new(PROPOSALS_IN_FLIGHT_MAX);
        Ok((Self { id, requests, permits, published, snapshots, timeout }, Ended(wait)))
    }

    /// Returns the state and the members after all entries of a stopped node's log, also those that
    /// it does not know to be committed.
    pub(crate) fn replay(
        log: &Log<impl KeyValue>,
        snapshots: &SnapshotFolder,
    ) -> Result<(M, Members), NodeError> {
        Self::replay_onto(read_state(snapshots, log.snapshot().index)?, log)
    }

    /// As [`Self::replay`], with the state of the log's snapshot.
    pub(super) fn replay_onto(
        mut machine: M,
        log: &Log<impl KeyValue>,
    ) -> Result<(M, Members), NodeError> {
        let mut members = log.snapshot().members.clone();
        for entry in log.since_snapshot() {
            let unreadable = |source| NodeError::Entry { index: entry.index, source };
            if entry.entry_type != raft::prelude::EntryType::EntryNormal {
                // A refused change has no effect on any member.
                let _ = members.apply(MemberChange::of(entry).map_err(unreadable)?);
            } else if !entry.data.is_empty() {
                machine.apply(M::read(&entry.data).map_err(unreadable)?);
            }
        }
        Ok((machine, members))
    }

    /// Proposes a command and returns its reply after it was applied. The command is then durable
    /// on a majority.
    pub(crate) async fn propose(
        &self,
        command: impl Into<Proposal<M::Command>>,
    ) -> Result<M::Reply, ProposeError> {
        let _permit = self.permits.try_acquire().map_err(|_| ProposeError::Busy)?;
        self.wait(self.ask(|answer| Input::Propose(command.into(), answer))).await
    }

    /// Proposes commands in the given order without waiting in between, so that they share syncs.
    /// Returns one reply for each.
    pub(crate) async fn propose_all(
        &self,
        commands: Vec<impl Into<Proposal<M::Command>>>,
    ) -> Vec<Result<M::Reply, ProposeError>> {
        let asked = commands.into_iter().map(|command| {
            let permit = self.permits.try_acquire().map_err(|_| ProposeError::Busy)?;
            Ok((permit, self.ask(|answer| Input::Propose(command.into(), answer))))
        });
        // All commands are sent before the first reply is awaited.
        let asked: Vec<_> = asked.collect();
        let mut answers = Vec::with_capacity(asked.len());
        for asked in asked {
            answers.push(match asked {
                Ok((_permit, wait)) => self.wait(wait).await,
                Err(error) => Err(error),
            });
        }
        answers
    }

    /// Proposes a change of the members, and returns its outcome after it was applied.
    pub(crate) async fn change(&self, change: MemberChange) -> Result<ChangeOutcome, ProposeError> {
        self.wait(self.ask(|answer| Input::Change(change, answer))).await
    }

    /// Waits until this node's state contains every command that any node acknowledged before the
    /// call. Only the leader can.
    pub(crate) async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.wait(self.ask(Input::Read)).await
    }

    /// Begins to hand the leadership to a voter. The status shows the outcome.
    pub(crate) fn transfer(&self, to: u64) {
        self.send(Input::Transfer(to));
    }

    fn send(&self, input: Input<M>) {
        // Fails if the thread has ended. The sender of a reply is then dropped.
        let _ = self.requests.send(Some(input));
    }

    fn ask<T>(
        &self,
        input: impl FnOnce(ReplySender<T>) -> Input<M>,
    ) -> oneshot::Receiver<Result<T, ProposeError>> {
        let (answer, wait) = oneshot::channel();
        self.send(input(answer));
        wait
    }

    async fn wait<T>(
        &self,
        wait: oneshot::Receiver<Result<T, ProposeError>>,
    ) -> Result<T, ProposeError> {
        match tokio::time::timeout(self.timeout, wait).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Returns whether the disk is full. The state can then be read but not changed.
    pub(crate) fn is_full(&self) -> bool {
        self.published.is_full.load(Ordering::Relaxed)
    }

    /// Returns the current local state. Later commands do not change the returned value.
    pub(crate) fn state(&self) -> Arc<M> {
        Arc::clone(&self.published.machine.read())
    }

    /// Returns the index of the last applied log entry. [`Self::state`] contains it.
    pub(crate) fn applied(&self) -> u64 {
        self.published.applied.load(Ordering::Relaxed)
    }

    pub(crate) fn status(&self) -> Status {
        self.published.status.borrow().clone()
    }

    /// Returns a receiver of every later status.
    pub(crate) fn statuses(&self) -> watch::Receiver<Status> {
        self.published.status.subscribe()
    }

    pub(crate) fn snapshots(&self) -> &SnapshotFolder {
        &self.snapshots
    }

    /// Delivers a message whose sender is known to be the member `from`.
    pub(crate) fn deliver(&self, from: u64, message: &[u8]) -> Result<(), MachineError> {
        let message = self.decode(from, message)?;
        match message.msg_type {
            MessageType::MsgAppend
            | MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeat
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgTimeoutNow => self.send(Input::Message(message)),
            other => return Err(MachineError(format!("members do not send {other:?}"))),
        }
        Ok(())
    }

    /// Verifies, stores and decodes the complete snapshot `file` of the member `from`, and delivers
    /// its message. Blocks on the disk.
    pub(crate) fn deliver_snapshot(
        &self,
        from: u64,
        message: &[u8],
        file: &Path,
    ) -> Result<(), NodeError> {
        let unreadable = |index| move |source| NodeError::Snapshot { index, source };
        let message = self.decode(from, message).map_err(unreadable(0))?;
        let index = message.get_snapshot().get_metadata().index;
        // Raft needs no such file, and one of another history would replace the own of that index.
        if index <= self.applied() {
            self.send(Input::Message(message));
            return Ok(self.snapshots.discard_incoming()?);
        }
        let members = serde_json::from_slice(&message.get_snapshot().data);
        let members = members.map_err(MachineError::from).map_err(unreadable(index))?;
        let (bytes, content) = self.snapshots.adopt(file, index)?;
        let state = M::restore(content).map_err(unreadable(index))?;
        self.send(Input::Snapshot(message, Received { state, members, bytes }));
        Ok(())
    }

    fn decode(&self, from: u64, bytes: &[u8]) -> Result<Message, MachineError> {
        let message =
            Message::parse_from_bytes(bytes).map_err(|it| MachineError(it.to_string()))?;
        if (message.from, message.to) != (from, self.id) || message.term == 0 {
            return Err(MachineError(
                "it lacks a term, or names another sender or receiver".into(),
            ));
        }
        Ok(message)
    }

    /// Reports that messages to a member were lost.
    pub(crate) fn report_unreachable(&self, to: u64) {
        self.send(Input::Delivery(Delivery::Unreachable { to }));
    }

    /// Reports the fate of a snapshot. Raft sends the member no entries until then.
    pub(crate) fn report_snapshot(&self, to: u64, outcome: SnapshotOutcome) {
        if outcome == SnapshotOutcome::Damaged {
            self.send(Input::SnapshotDamaged);
        }
        let has_arrived = outcome == SnapshotOutcome::Arrived;
        self.send(Input::Delivery(Delivery::Snapshot { to, has_arrived }));
    }

    /// Stops the thread. [`Ended`] is ready when it has ended.
    pub(crate) fn stop(&self) {
        // Fails if the thread has already ended.
        let _ = self.requests.send(None);
    }
}

impl<M: Machine> Drop for Node<M> {
    fn drop(&mut self) {
        self.stop();
    }
}
