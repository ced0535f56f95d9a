//! Inputs and outputs of a node's consensus.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::RwLock;
use raft::prelude::Message;
use tokio::sync::{oneshot, watch};

use super::error::ProposeError;
use super::machine::{Machine, Proposal};
use super::members::{MemberChange, MemberRefusal, Members};

/// Settings of a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    /// Time between two raft ticks. An election begins after 10 to 20 silent ticks.
    pub(crate) tick: Duration,
    /// Number of log entries after which a snapshot is taken. Half as many are kept after it, so
    /// that a follower that is a little behind needs no snapshot.
    pub(crate) snapshot_entries: u64,
    /// The same for the size of the entries. For both limits, the log must also have at least half
    /// the size of the last snapshot.
    pub(crate) snapshot_bytes: u64,
    /// Time that a caller waits until its command is applied.
    pub(crate) timeout: Duration,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            snapshot_entries: 8192,
            snapshot_bytes: 16 << 20,
            timeout: Duration::from_secs(10),
        }
    }
}

pub(super) type ReplySender<T> = oneshot::Sender<Result<T, ProposeError>>;
pub(super) type ChangeOutcome = Result<(), MemberRefusal>;

pub(super) fn reply<T>(answer: ReplySender<T>, with: Result<T, ProposeError>) {
    // Fails if the caller has stopped waiting.
    let _ = answer.send(with);
}

/// Everything that reaches the consensus, including the time.
pub(super) enum Input<M: Machine> {
    Tick,
    Propose(Proposal<M::Command>, ReplySender<M::Reply>),
    Change(MemberChange, ReplySender<ChangeOutcome>),
    Read(ReplySender<()>),
    /// Hands the leadership to this voter.
    Transfer(u64),
    /// A message of another member, except a snapshot of entries that are not applied yet.
    Message(Message),
    /// A snapshot of another member, whose file is durable.
    Snapshot(Message, Received<M>),
    /// The end of [`Host::write_snapshot`], with the size of the file unless it has failed.
    SnapshotWritten(Option<u64>),
    /// The stored snapshot cannot be read any more.
    SnapshotDamaged,
    Delivery(Delivery),
}

/// Content of a snapshot from another member.
pub(super) struct Received<M> {
    pub(super) state: M,
    pub(super) members: Members,
    /// Size of its file.
    pub(super) bytes: u64,
}

/// Fate of messages to a member.
#[derive(Clone, Copy, Debug)]
pub(super) enum Delivery {
    Unreachable { to: u64 },
    Snapshot { to: u64, has_arrived: bool },
}

/// Surroundings of the consensus. No method blocks.
pub(super) trait Host<M: Machine> {
    /// Sends a message, which may be lost, repeated or reordered. Returns `false` if it is known
    /// to be lost. Otherwise, a snapshot must be followed by its [`Delivery`].
    fn send(&mut self, message: Message) -> bool;

    /// Begins to store the state after entry `index`. [`Input::SnapshotWritten`] must follow.
    fn write_snapshot(&mut self, index: u64, state: Arc<M>);

    /// Deletes the snapshots before `index`.
    fn discard_snapshots(&mut self, index: u64);

    /// Returns a number that no other process returns, also after the disk was set back.
    fn draw_tag(&mut self) -> u64;

    fn emit(&mut self, event: Event<M::Effect>);
}

/// Notification for the rest of the process. Entries that were committed before its start have none.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event<E> {
    /// This node leads. Its state contains all acknowledged commands.
    Leading,
    /// This node does not lead any more.
    Following,
    /// A command was applied.
    Applied(Vec<E>),
    /// A snapshot of the leader has replaced the state.
    Restored,
}

/// A node's view of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// Member that this node takes for the leader.
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    /// `true` from [`Event::Leading`] to [`Event::Following`].
    pub(crate) is_leading: bool,
    pub(crate) members: Arc<Members>,
    /// Members whose log contradicts this one's, also after they have ended.
    pub(crate) forked: BTreeSet<u64>,
}

/// Values that the consensus writes and other threads read.
pub(super) struct Published<M> {
    /// State after the last command. Readers clone the `Arc` and release the lock, so that the
    /// consensus never waits for them.
    pub(super) machine: RwLock<Arc<M>>,
    /// Index of the last applied log entry.
    pub(super) applied: AtomicU64,
    /// `true` while a write waits for free disk space.
    pub(super) is_full: AtomicBool,
    pub(super) status: watch::Sender<Status>,
}
