//! A node of the cluster: a thread that owns raft and the log, and alone changes the state machine.
//!
//! ```text
//!   Node (any task) ──Request──▶ thread ──Event──▶ dispatch
//!        ◀──────── Reply ────────┘
//!
//!   thread: messages ▸ snapshot ▸ append ▸ sync ▸ persisted messages ▸ apply ▸ advance
//! ```
//!
//! Waiting requests are processed together, so that many commands share one sync. While each round
//! has several requests, a round waits a few milliseconds for more. If data cannot be made durable
//! or decoded, the thread ends with an error, and the process must end too.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use protobuf::Message as _;
use raft::prelude::{
    ConfChange, ConfChangeV2, Config, Entry, EntryType, Message, RawNode, Snapshot,
};
use raft::{ReadOnlyOption, StateRole};
use thiserror::Error;
use tokio::sync::{Semaphore, mpsc as tokio_mpsc, oneshot};

use super::logger;
use super::machine::{Machine, MachineError, Proposal};
use super::network::Network;
use super::storage::{KeyValue, Log, StorageError};

/// Maximum number of commands that are proposed but not applied.
const PROPOSALS_IN_FLIGHT_MAX: usize = 1024;
/// Maximum number of requests that are processed before the log is written.
const REQUESTS_PER_ROUND_MAX: usize = 256;
/// Minimum time between two rounds while each has more than one request. A single command never
/// waits.
const ROUND: Duration = Duration::from_millis(5);
/// Time between attempts to write while the disk is full.
const FULL_PAUSE: Duration = Duration::from_millis(500);
const HEARTBEAT_TICKS: usize = 2;
const ELECTION_TICKS: usize = 10;

/// Settings of the node's loop.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    /// Time between two raft ticks. An election takes 10 to 20 ticks.
    pub(crate) tick: Duration,
    /// Number of log entries after which a snapshot is taken.
    pub(crate) snapshot_entries: u64,
    /// Size of the log after which a snapshot is taken. For both limits, the log must also have at
    /// least half the size of the last snapshot.
    pub(crate) snapshot_bytes: usize,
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

/// Reasons why a command was not applied, or may not have been applied.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// The command was not accepted.
    #[error("this node is not the leader")]
    NotLeader,
    /// The command was not accepted.
    #[error("too many commands wait to be written, try again")]
    Busy,
    /// The command was not accepted.
    #[error(
        "the coordinator's disk is full: it accepts no changes until there is free space again; `fleetune job remove` frees some"
    )]
    DiskFull,
    /// The command may or may not be applied.
    #[error("the outcome of the request is unknown, repeat it with the same request id")]
    Unknown,
    /// The command may or may not be applied.
    #[error("the coordinator is stopping")]
    Stopped,
}

/// Reasons why a node ended.
#[derive(Debug, Error)]
pub(crate) enum NodeError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("raft refused: {0}")]
    Raft(#[from] raft::Error),
    #[error(
        "entry {index} of the log is not understood: {source}; it was probably written by a newer \
         version: start that one"
    )]
    Entry { index: u64, source: MachineError },
    #[error("snapshot {index} is not understood: {source}")]
    Snapshot { index: u64, source: MachineError },
    #[error("cannot start the node's thread: {0}")]
    Thread(io::Error),
    #[error("the node's thread panicked")]
    Panicked,
}

/// Notification for the rest of the process.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event<E> {
    /// This node leads. Its state contains all acknowledged commands.
    Leading,
    /// This node does not lead any more.
    Following,
    /// A command was applied while this node leads.
    Applied(Vec<E>),
}

type ReplySender<T> = oneshot::Sender<Result<T, ProposeError>>;

/// Sender for the reply to a proposal, and the decoded command if there is one.
type PendingProposal<M> = (ReplySender<<M as Machine>::Reply>, Option<<M as Machine>::Command>);

enum Request<M: Machine> {
    Propose(Proposal<M::Command>, ReplySender<M::Reply>),
    Read(ReplySender<()>),
    #[cfg_attr(not(test), expect(dead_code, reason = "a cluster of one receives no messages"))]
    Deliver(Vec<u8>),
    Stop,
}

/// State after the last command. Readers clone the inner `Arc` and release the lock, so that the
/// node's thread never waits for them.
type Published<M> = RwLock<Arc<M>>;

/// Handle of a running node.
pub(crate) struct Node<M: Machine> {
    requests: mpsc::Sender<Request<M>>,
    permits: Semaphore,
    machine: Arc<Published<M>>,
    /// Index of the last applied log entry.
    applied: Arc<AtomicU64>,
    /// `true` while commands wait for free disk space.
    full: Arc<AtomicBool>,
    timeout: Duration,
}

/// Receives the result of a node when it has ended.
pub(crate) struct Ended(oneshot::Receiver<Result<(), NodeError>>);

impl Ended {
    pub(crate) async fn wait(&mut self) -> Result<(), NodeError> {
        (&mut self.0).await.unwrap_or(Err(NodeError::Panicked))
    }
}

impl<M: Machine> Node<M> {
    /// Starts a node from its log. Restores `machine` from the last snapshot and then applies the
    /// entries after it.
    pub(crate) fn start(
        log: Log<impl KeyValue>,
        mut machine: M,
        network: impl Network,
        settings: &NodeSettings,
        events: tokio_mpsc::UnboundedSender<Event<M::Effect>>,
    ) -> Result<(Self, Ended), NodeError> {
        let index = log.snapshot_index();
        machine
            .restore(&log.snapshot_data()?)
            .map_err(|source| NodeError::Snapshot { index, source })?;
        let machine = Arc::new(RwLock::new(Arc::new(machine)));
        let config = Config {
            id: log.identity().node,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: index,
            max_size_per_msg: 1 << 20,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 16 << 20,
            ..Config::default()
        };
        let raw = RawNode::new(&config, log, &logger::bridge())?;
        let (requests, inbox) = mpsc::channel();
        let applied = Arc::new(AtomicU64::new(index));
        let full = Arc::new(AtomicBool::new(false));
        let loop_ = RaftLoop {
            raw,
            machine: Arc::clone(&machine),
            network,
            settings: settings.clone(),
            inbox,
            events,
            applied: Arc::clone(&applied),
            full: Arc::clone(&full),
            boot: boot_number(),
            asked: 0,
            proposals: HashMap::new(),
            reads: HashMap::new(),
            reads_known: Vec::new(),
            reads_early: Vec::new(),
            leading: false,
        };
        let (ended, wait) = oneshot::channel();
        thread::Builder::new()
            .name("raft".into())
            .spawn(move || {
                // Fails if the receiver was dropped, which is not an error.
                let _ = ended.send(loop_.run());
            })
            .map_err(NodeError::Thread)?;
        let permits = Semaphore::new(PROPOSALS_IN_FLIGHT_MAX);
        let timeout = settings.timeout;
        Ok((Self { requests, permits, machine, applied, full, timeout }, Ended(wait)))
    }

    /// Proposes a command and returns its reply after it was applied. The command is then durable.
    pub(crate) async fn propose(
        &self,
        command: impl Into<Proposal<M::Command>>,
    ) -> Result<M::Reply, ProposeError> {
        let _permit = self.permits.try_acquire().map_err(|_| ProposeError::Busy)?;
        self.request(|answer| Request::Propose(command.into(), answer)).await
    }

    /// Proposes commands in the given order without waiting in between, so that they share syncs.
    /// Returns one reply for each.
    pub(crate) async fn propose_all(
        &self,
        commands: Vec<impl Into<Proposal<M::Command>>>,
    ) -> Vec<Result<M::Reply, ProposeError>> {
        let asked = commands.into_iter().map(|command| {
            let permit = self.permits.try_acquire().map_err(|_| ProposeError::Busy)?;
            Ok((permit, self.send(|answer| Request::Propose(command.into(), answer))?))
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

    /// Waits until this node's state contains every command that any node acknowledged before the
    /// call.
    pub(crate) async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.request(Request::Read).await
    }

    async fn request<T>(
        &self,
        request: impl FnOnce(ReplySender<T>) -> Request<M>,
    ) -> Result<T, ProposeError> {
        self.wait(self.send(request)?).await
    }

    fn send<T>(
        &self,
        request: impl FnOnce(ReplySender<T>) -> Request<M>,
    ) -> Result<oneshot::Receiver<Result<T, ProposeError>>, ProposeError> {
        let (answer, wait) = oneshot::channel();
        self.requests.send(request(answer)).map_err(|_| ProposeError::Stopped)?;
        Ok(wait)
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

    /// Returns whether the disk is full. The state can then be read but not changed.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Returns the current local state. Later commands do not change the returned value.
    pub(crate) fn state(&self) -> Arc<M> {
        Arc::clone(&self.machine.read())
    }

    /// Returns the index of the last applied log entry.
    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Relaxed)
    }

    /// Delivers a message from another node.
    #[cfg(test)]
    pub(crate) fn deliver(&self, message: Vec<u8>) {
        let _ = self.requests.send(Request::Deliver(message));
    }

    /// Stops the thread. [`Ended`] is ready when it has ended.
    pub(crate) fn stop(&self) {
        // Fails if the thread has already ended.
        let _ = self.requests.send(Request::Stop);
    }
}

/// Returns a random number that distinguishes the proposals of this process from those of earlier
/// processes and other nodes.
fn boot_number() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().0
}

struct RaftLoop<M: Machine, S: KeyValue, N> {
    raw: RawNode<Log<S>>,
    machine: Arc<Published<M>>,
    network: N,
    settings: NodeSettings,
    inbox: mpsc::Receiver<Request<M>>,
    events: tokio_mpsc::UnboundedSender<Event<M::Effect>>,
    applied: Arc<AtomicU64>,
    full: Arc<AtomicBool>,
    boot: u64,
    asked: u64,
    proposals: HashMap<Vec<u8>, PendingProposal<M>>,
    reads: HashMap<Vec<u8>, ReplySender<()>>,
    /// Reads that are answered when this index is applied.
    reads_known: Vec<(u64, ReplySender<()>)>,
    /// Reads from before the first entry of this term was committed.
    reads_early: Vec<ReplySender<()>>,
    leading: bool,
}

impl<M: Machine, S: KeyValue, N: Network> RaftLoop<M, S, N> {
    fn run(mut self) -> Result<(), NodeError> {
        if self.is_single_node() {
            self.raw.campaign()?;
        }
        let mut tick_at = Instant::now() + self.settings.tick;
        let mut has_backlog = false;
        loop {
            let round_at = Instant::now();
            if !self.process_ready()? {
                return Ok(());
            }
            match self.inbox.recv_timeout(tick_at.saturating_duration_since(Instant::now())) {
                Ok(Request::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
                Ok(request) => self.on_request(request),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if has_backlog {
                thread::sleep(ROUND.saturating_sub(round_at.elapsed()));
            }
            has_backlog = false;
            for _ in 1..REQUESTS_PER_ROUND_MAX {
                match self.inbox.try_recv() {
                    Ok(Request::Stop) => return Ok(()),
                    Ok(request) => {
                        has_backlog = true;
                        self.on_request(request);
                    }
                    Err(_) => break,
                }
            }
            // One tick at most, however long the process was suspended. Otherwise, a suspension
            // would cause an election.
            if Instant::now() >= tick_at {
                self.raw.tick();
                tick_at = Instant::now() + self.settings.tick;
            }
        }
    }

    fn on_request(&mut self, request: Request<M>) {
        match request {
            Request::Propose(Proposal { entry, command }, answer) => {
                let context = self.number();
                match self.raw.propose(context.clone(), entry) {
                    Ok(()) => {
                        self.proposals.insert(context, (answer, command));
                    }
                    Err(_) => {
                        let leads = self.raw.raft.state == StateRole::Leader;
                        let error =
                            if leads { ProposeError::Busy } else { ProposeError::NotLeader };
                        reply(answer, Err(error));
                    }
                }
            }
            Request::Read(answer) => self.request_read_index(answer),
            Request::Deliver(bytes) => {
                let stepped = Message::parse_from_bytes(&bytes)
                    .map_err(raft::Error::from)
                    .and_then(|message| self.raw.step(message));
                if let Err(error) = stepped {
                    tracing::warn!(%error, "a message from another node was dropped");
                }
            }
            Request::Stop => {}
        }
    }

    fn request_read_index(&mut self, answer: ReplySender<()>) {
        if self.raw.raft.state != StateRole::Leader {
            reply(answer, Err(ProposeError::NotLeader));
        } else if self.raw.raft.commit_to_current_term() {
            let context = self.number();
            self.raw.read_index(context.clone());
            self.reads.insert(context, answer);
        } else {
            self.reads_early.push(answer);
        }
    }

    fn number(&mut self) -> Vec<u8> {
        self.asked += 1;
        [self.boot.to_be_bytes(), self.asked.to_be_bytes()].concat()
    }

    /// Returns whether this node is the only voter.
    fn is_single_node(&self) -> bool {
        self.raw.raft.prs().conf().voters().ids().iter().eq([self.raw.raft.id])
    }

    /// Repeats a write that failed on a full disk until it succeeds. Meanwhile, commands are
    /// refused and the state can be read. Returns `false` if the node is asked to stop.
    fn make_durable(&mut self, mut written: Result<(), StorageError>) -> Result<bool, NodeError> {
        while let Err(error @ StorageError::Full { .. }) = &written {
            if !self.full.swap(true, Ordering::Relaxed) {
                tracing::error!(%error, "no changes are accepted until there is free disk space");
            }
            let again_at = Instant::now() + FULL_PAUSE;
            loop {
                let wait = again_at.saturating_duration_since(Instant::now());
                match self.inbox.recv_timeout(wait) {
                    Ok(Request::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(false),
                    Ok(Request::Propose(_, answer)) => reply(answer, Err(ProposeError::DiskFull)),
                    // All acknowledged commands are applied, and no other node can have
                    // acknowledged more.
                    Ok(Request::Read(answer)) if self.leading && self.is_single_node() => {
                        reply(answer, Ok(()));
                    }
                    Ok(Request::Read(answer)) => reply(answer, Err(ProposeError::DiskFull)),
                    // Raft tolerates lost messages.
                    Ok(Request::Deliver(_)) => {}
                    Err(RecvTimeoutError::Timeout) => break,
                }
            }
            written = self.raw.mut_store().retry_write();
        }
        written?;
        if self.full.swap(false, Ordering::Relaxed) {
            tracing::info!("there is free disk space again, changes are accepted");
        }
        Ok(true)
    }

    /// Processes everything that raft has ready. Returns `false` if the node is asked to stop.
    fn process_ready(&mut self) -> Result<bool, NodeError> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            self.send(ready.take_messages());

            let snapshot = Some(ready.snapshot()).filter(|s| s.get_metadata().index > 0).cloned();
            let entries = ready.take_entries();
            if snapshot.is_some() || !entries.is_empty() || ready.hs().is_some() {
                let hard_state = ready.hs().cloned();
                let store = self.raw.mut_store();
                let written = store.persist(snapshot.as_ref(), entries, hard_state.as_ref());
                if !self.make_durable(written)? {
                    return Ok(false);
                }
            }
            if let Some(snapshot) = snapshot {
                self.restore(&snapshot)?;
            }
            self.send(ready.take_persisted_messages());
            self.apply(ready.take_committed_entries())?;
            let read_states = ready.take_read_states();

            let mut light = self.raw.advance(ready);
            if let Some(commit) = light.commit_index() {
                self.raw.mut_store().set_commit(commit);
            }
            self.send(light.take_messages());
            self.apply(light.take_committed_entries())?;
            self.raw.advance_apply();

            for state in read_states {
                if let Some(answer) = self.reads.remove(&state.request_ctx) {
                    self.reads_known.push((state.index, answer));
                }
            }
            let applied = self.raw.raft.raft_log.applied;
            for (_, answer) in self.reads_known.extract_if(.., |(index, _)| *index <= applied) {
                reply(answer, Ok(()));
            }
            self.follow_leadership();
        }
        self.compact()
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            match message.write_to_bytes() {
                Ok(bytes) => self.network.send(message.to, bytes),
                Err(error) => tracing::error!(%error, "a message cannot be written"),
            }
        }
    }

    fn restore(&mut self, snapshot: &Snapshot) -> Result<(), NodeError> {
        let index = snapshot.get_metadata().index;
        let mut machine = self.machine.write();
        Arc::make_mut(&mut machine)
            .restore(&snapshot.data)
            .map_err(|source| NodeError::Snapshot { index, source })?;
        self.applied.store(index, Ordering::Relaxed);
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), NodeError> {
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        let mut answers = Vec::new();
        for entry in entries {
            match entry.get_entry_type() {
                // A new leader starts its term with an empty entry.
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => {
                    let index = entry.index;
                    let (answer, command) = self.proposals.remove(&entry.context[..]).unzip();
                    let command = match command.flatten() {
                        Some(command) => command,
                        None => M::read(&entry.data)
                            .map_err(|source| NodeError::Entry { index, source })?,
                    };
                    let mut machine = self.machine.write();
                    let (said, effects) = Arc::make_mut(&mut machine).apply(command);
                    drop(machine);
                    answers.extend(answer.map(|answer| (answer, said)));
                    if self.leading {
                        self.emit(Event::Applied(effects));
                    }
                }
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    self.change_members(&entry)?;
                }
            }
        }
        self.applied.store(last, Ordering::Relaxed);
        for (answer, said) in answers {
            reply(answer, Ok(said));
        }
        Ok(())
    }

    fn change_members(&mut self, entry: &Entry) -> Result<(), NodeError> {
        let conf_state = if entry.get_entry_type() == EntryType::EntryConfChange {
            let change = ConfChange::parse_from_bytes(&entry.data).map_err(raft::Error::from)?;
            self.raw.apply_conf_change(&change)?
        } else {
            let change = ConfChangeV2::parse_from_bytes(&entry.data).map_err(raft::Error::from)?;
            self.raw.apply_conf_change(&change)?
        };
        Ok(self.raw.mut_store().set_conf_state(conf_state)?)
    }

    fn follow_leadership(&mut self) {
        let leads = self.raw.raft.state == StateRole::Leader;
        let caught_up = self.raw.raft.commit_to_current_term()
            && self.raw.raft.raft_log.applied == self.raw.raft.raft_log.committed;
        if leads && caught_up && !self.leading {
            self.leading = true;
            self.emit(Event::Leading);
        }
        if leads && caught_up {
            for answer in std::mem::take(&mut self.reads_early) {
                self.request_read_index(answer);
            }
        }
        if !leads {
            if std::mem::take(&mut self.leading) {
                self.emit(Event::Following);
            }
            for (_, (answer, _)) in self.proposals.drain() {
                reply(answer, Err(ProposeError::Unknown));
            }
            let reads = self.reads.drain().map(|(_, answer)| answer);
            for answer in reads.chain(self.reads_early.drain(..)) {
                reply(answer, Err(ProposeError::NotLeader));
            }
        }
    }

    fn compact(&mut self) -> Result<bool, NodeError> {
        let index = self.raw.raft.raft_log.applied;
        let log = self.raw.store();
        let entries = index - log.snapshot_index();
        let long = entries >= self.settings.snapshot_entries
            || log.entry_bytes() >= self.settings.snapshot_bytes;
        // A large state is not written after every few entries. This keeps the written bytes
        // proportional to the size of the log.
        let due = long && log.entry_bytes() >= log.snapshot_bytes() / 2;
        if entries == 0 || !due {
            return Ok(true);
        }
        let state = self
            .machine
            .read()
            .snapshot()
            .map_err(|source| NodeError::Snapshot { index, source })?;
        let written = self.raw.mut_store().compact(index, &state);
        tracing::debug!(index, bytes = state.len(), "snapshot taken");
        self.make_durable(written)
    }

    fn emit(&self, event: Event<M::Effect>) {
        // Fails if the receiver was dropped, because the process is stopping.
        let _ = self.events.send(event);
    }
}

fn reply<T>(answer: ReplySender<T>, with: Result<T, ProposeError>) {
    // Fails if the caller has stopped waiting.
    let _ = answer.send(with);
}
