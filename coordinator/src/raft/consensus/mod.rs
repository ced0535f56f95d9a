//! Raft for one node, without a clock, a thread or a socket. The same inputs give the same outputs,
//! so that a simulation can drive it by a seed.
//!
//! ```text
//!   handle(input)… ▸ advance: propose ▸ leader's messages ▸ sync ▸ other messages ▸ apply ▸ reply
//! ```
//!
//! All inputs between two calls of `advance` share one sync.

mod apply;
mod forks;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::RwLock;
use raft::prelude::{Config, Message, MessageType, RawNode, Ready};
use raft::{INVALID_ID, ProgressState, ReadOnlyOption, SnapshotStatus, StateRole};
use tokio::sync::watch;

use super::claim::Claim;
use super::compaction::{Compaction, Growth};
use super::error::{NodeError, ProposeError};
use super::lineage::Lineage;
use super::logger;
use super::machine::Machine;
use super::members::Members;
use super::pending::Pending;
use super::protocol::{
    ChangeOutcome, Delivery, Event, Host, Input, NodeSettings, Published, Received, ReplySender,
    Status, reply,
};
use super::storage::{KeyValue, Log, StorageError, StoredSnapshot};
use forks::Forks;

const HEARTBEAT_TICKS: usize = 2;
const ELECTION_TICKS: usize = 10;

pub(super) struct Consensus<M: Machine, S: KeyValue, H> {
    raw: RawNode<Log<S>>,
    pub(super) host: H,
    pub(super) published: Arc<Published<M>>,
    settings: NodeSettings,
    members: Arc<Members>,
    pending: Pending<M>,
    compaction: Compaction,
    /// Lineage of the whole log, with the entries that raft has not handed out yet.
    lineage: Lineage,
    pub(super) forks: Forks,
    /// Commit index at the last tick.
    ticked_commit: u64,
    /// Output of raft whose writes are staged but not durable. Raft takes no input meanwhile.
    persisting: Option<Ready>,
    /// Snapshots that raft has got and may ask to install, by index.
    received: BTreeMap<u64, Received<M>>,
    deliveries: Vec<Delivery>,
    /// Reply to a change of members. It waits until the commit index is durable.
    changed: Option<(ReplySender<ChangeOutcome>, ChangeOutcome)>,
    /// Index of the oldest snapshot that the host may still have.
    kept_snapshot: u64,
    /// Commit index at the start.
    replayed: u64,
    reads_asked: u64,
    /// Term in which [`Event::Leading`] was emitted; `None` after [`Event::Following`].
    leading: Option<u64>,
    /// Sender and term of the last heartbeat that was dropped on a full disk.
    overheard: Option<(u64, u64)>,
    /// `true` from a write that found the disk full to the next tick.
    waits_for_space: bool,
}

impl<M: Machine, S: KeyValue, H: Host<M>> Consensus<M, S, H> {
    /// Starts as a follower and applies the committed entries. `machine` is the state of the log's
    /// snapshot. The only voter of a cluster becomes its leader.
    pub(super) fn start(
        log: Log<S>,
        machine: M,
        host: H,
        settings: &NodeSettings,
    ) -> Result<Self, NodeError> {
        let (applied, members) = (log.snapshot().index, Arc::new(log.snapshot().members.clone()));
        let config = Config {
            id: log.identity().node,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied,
            max_size_per_msg: 1 << 20,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 16 << 20,
            ..Config::default()
        };
        let raw = RawNode::new(&config, log, &logger::bridge())?;
        let published = Published {
            machine: RwLock::new(Arc::new(machine)),
            applied: applied.into(),
            is_full: false.into(),
            status: watch::Sender::default(),
        };
        let mut started = Self {
            replayed: raw.raft.raft_log.committed,
            lineage: raw.store().lineage(),
            raw,
            host,
            published: Arc::new(published),
            settings: settings.clone(),
            members,
            pending: Pending::new(),
            compaction: Compaction::default(),
            forks: Forks::default(),
            ticked_commit: 0,
            persisting: None,
            received: BTreeMap::new(),
            deliveries: Vec::new(),
            changed: None,
            kept_snapshot: 0,
            reads_asked: 0,
            leading: None,
            overheard: None,
            waits_for_space: false,
        };
        started.advance()?;
        Ok(started)
    }

    /// Takes an input. It has no effect outside before [`Self::advance`].
    ///
    /// # Errors
    /// The log has lost entries, or contradicts the leader's. The node must end.
    pub(super) fn handle(&mut self, input: Input<M>) -> Result<(), NodeError> {
        let is_full = self.is_full();
        match input {
            Input::Message(message) | Input::Snapshot(message, _) if !self.admits(&message) => {}
            Input::Tick if self.forks.ending.is_some() => self.tick_to_end()?,
            Input::Tick if is_full => self.waits_for_space = false,
            Input::Tick => self.tick(),
            Input::Propose(proposal, answer) => self.pending.new_commands.push((proposal, answer)),
            Input::Change(change, answer) => self.pending.new_changes.push_back((change, answer)),
            Input::Read(answer) => self.pending.new_reads.push(answer),
            Input::Transfer(to) if self.leads() && !is_full => self.raw.transfer_leader(to),
            Input::Transfer(_) => {}
            // Raft tolerates lost messages. Requests can still be forwarded to the leader.
            Input::Message(message) | Input::Snapshot(message, _) if is_full => {
                if message.msg_type == MessageType::MsgHeartbeat {
                    self.overheard = Some((message.from, message.term));
                }
            }
            Input::Message(message) => self.step(message)?,
            Input::Snapshot(message, received) => {
                let index = message.get_snapshot().get_metadata().index;
                let (claim, before) = (Claim::of(&message), self.pending_snapshot());
                self.received.insert(index, received);
                self.step(message)?;
                if let Some(claim) = claim.filter(|_| self.pending_snapshot() != before) {
                    self.lineage = claim.lineage.up_to(index);
                }
            }
            Input::SnapshotWritten(bytes) => {
                if let Some(snapshot) = self.compaction.end(bytes) {
                    let NodeSettings { snapshot_entries, snapshot_bytes, .. } = self.settings;
                    let tail = (snapshot_entries / 2, snapshot_bytes / 2);
                    self.raw.mut_store().compact(snapshot, tail);
                    self.raw.mut_store().stage_lineage(&self.lineage);
                }
            }
            Input::SnapshotDamaged => self.compaction.is_damaged = true,
            Input::Delivery(delivery) => self.deliveries.push(delivery),
        }
        Ok(())
    }

    /// Does everything that the inputs so far require.
    ///
    /// # Errors
    /// Data cannot be made durable or decoded. The node must end. A full disk is no error: the
    /// write is repeated after each tick, and changes are refused meanwhile.
    pub(super) fn advance(&mut self) -> Result<(), NodeError> {
        while self.sync()? {
            if let Some((answer, outcome)) = self.changed.take() {
                reply(answer, Ok(outcome));
            }
            if let Some(ready) = self.persisting.take() {
                self.finish(ready)?;
                continue;
            }
            self.report_deliveries();
            self.follow_leadership();
            self.propose_pending()?;
            let is_idle = |this: &Self| !this.raw.has_ready();
            if is_idle(self) && self.is_only_voter() && !self.leads() {
                self.raw.campaign()?;
            }
            if is_idle(self) {
                self.received.clear();
                return self.take_snapshot_if_due();
            }
            self.begin()?;
        }
        self.follow_leadership();
        self.answer_on_full_disk();
        Ok(())
    }

    /// Returns whether this node decides without messages.
    pub(super) fn is_only_voter(&self) -> bool {
        self.members.voters().eq([self.raw.raft.id])
    }

    fn is_full(&self) -> bool {
        self.published.is_full.load(Ordering::Relaxed)
    }

    fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns the index of a snapshot that raft has accepted and the log does not have yet.
    fn pending_snapshot(&self) -> Option<u64> {
        self.raw.snap().map(|snapshot| snapshot.get_metadata().index)
    }

    fn tick(&mut self) {
        // Raft would draw the timeout from the thread's generator. Ids are random, so this one
        // differs between members and terms too.
        let raft = &mut self.raw.raft;
        let hash = blake3::hash(&[raft.id.to_be_bytes(), raft.term.to_be_bytes()].concat());
        let extra_ticks = usize::from(hash.as_bytes()[0]) % ELECTION_TICKS;
        raft.set_randomized_election_timeout(ELECTION_TICKS + extra_ticks);
        self.raw.tick();
        self.extend_lineage();
        self.compaction.tick();
        // After a restart, only entries that are known to be committed are safe from another history.
        let commit = std::mem::replace(&mut self.ticked_commit, self.raw.raft.raft_log.committed);
        if !self.members.is_alone(self.raw.raft.id) {
            self.raw.mut_store().stage_commit(commit);
        }
    }

    fn step(&mut self, message: Message) -> Result<(), NodeError> {
        // A heartbeat commits only what this node has acknowledged. Raft would panic.
        let last = self.raw.raft.raft_log.last_index();
        if message.msg_type == MessageType::MsgHeartbeat && message.commit > last {
            return Err(NodeError::LostEntries { last, acknowledged: message.commit });
        }
        let (commit, term) = (self.raw.raft.raft_log.committed, message.term.saturating_sub(1));
        if let Err(error) = self.raw.step(message) {
            tracing::debug!(%error, "a message from another member was dropped");
        }
        // Raft takes the commit index from a request for a pre-vote, but not its sender's term, which
        // is one below the request's. A claim needs both.
        if self.raw.raft.raft_log.committed > commit && self.raw.raft.term < term {
            self.raw.raft.become_follower(term, INVALID_ID);
        }
        self.extend_lineage();
        Ok(())
    }

    /// Makes the staged writes durable. Returns `false` if the disk is full.
    fn sync(&mut self) -> Result<bool, NodeError> {
        if self.waits_for_space {
            return Ok(false);
        }
        match self.raw.mut_store().sync() {
            Err(error @ StorageError::Full { .. }) => {
                if !self.published.is_full.swap(true, Ordering::Relaxed) {
                    tracing::error!(%error, "no changes are accepted until there is free disk space");
                }
                self.waits_for_space = true;
                return Ok(false);
            }
            synced => synced?,
        }
        if self.published.is_full.swap(false, Ordering::Relaxed) {
            tracing::info!("there is free disk space again, changes are accepted");
            self.overheard = None;
        }
        let index = self.raw.store().snapshot().index;
        if std::mem::replace(&mut self.kept_snapshot, index) != index {
            self.host.discard_snapshots(index);
        }
        Ok(true)
    }

    fn answer_on_full_disk(&mut self) {
        self.pending.refuse_new(&ProposeError::DiskFull);
        // Only a single voter still leads. It has applied all that was acknowledged.
        let outcome = self.leading.map(drop).ok_or(ProposeError::DiskFull);
        self.pending.new_reads.drain(..).for_each(|answer| reply(answer, outcome.clone()));
    }

    /// Takes raft's output, and stages what must be durable before the rest is used.
    fn begin(&mut self) -> Result<(), NodeError> {
        self.extend_lineage();
        let mut ready = self.raw.ready();
        // Followers write while the leader does. A single voter leads before its term is durable, and
        // would begin the same term with another tag after a crash.
        if self.raw.store().current_term() == self.raw.raft.term {
            self.send(ready.take_messages());
        }
        let log = self.raw.mut_store();
        if let Some(hard_state) = ready.hs() {
            log.set_hard_state(hard_state.clone());
        }
        let metadata = ready.snapshot().get_metadata();
        if let (index @ 1.., term) = (metadata.index, metadata.term) {
            let unknown = raft::Error::Store(raft::StorageError::SnapshotOutOfDate);
            let Received { members, bytes, .. } = self.received.get(&index).ok_or(unknown)?;
            log.install(StoredSnapshot { index, term, bytes: *bytes, members: members.clone() });
            log.stage_lineage(&self.lineage);
        }
        log.append(ready.take_entries());
        // A new commit index alone waits for the next write, or for two ticks.
        if ready.must_sync() {
            log.stage_hard_state();
        }
        self.persisting = Some(ready);
        Ok(())
    }

    /// Uses the rest of raft's output, after its writes are durable.
    fn finish(&mut self, mut ready: Ready) -> Result<(), NodeError> {
        let index = ready.snapshot().get_metadata().index;
        if let Some(received) = self.received.remove(&index) {
            self.restore(index, received);
        }
        self.send(ready.take_messages());
        self.send(ready.take_persisted_messages());
        for read in ready.take_read_states() {
            let answers = self.pending.reads.remove(&read.request_ctx);
            self.pending.confirmed_reads.extend(answers.map(|answers| (read.index, answers)));
        }
        let mut committed = ready.take_committed_entries();
        let mut light = self.raw.advance_append(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().set_commit(commit);
        }
        self.send(light.take_messages());
        committed.extend(light.take_committed_entries());
        self.apply(committed)?;
        self.raw.advance_apply();
        self.pending.answer_reads(self.raw.raft.raft_log.applied);
        Ok(())
    }

    fn send(&mut self, messages: Vec<Message>) {
        for mut message in messages {
            self.attach_claim(&mut message);
            let lost = match (message.msg_type, message.to) {
                (MessageType::MsgSnapshot, to) => Delivery::Snapshot { to, has_arrived: false },
                (_, to) => Delivery::Unreachable { to },
            };
            if !self.host.send(message) {
                self.deliveries.push(lost);
            }
        }
    }

    fn report_deliveries(&mut self) {
        for delivery in self.deliveries.drain(..) {
            match delivery {
                Delivery::Unreachable { to } => self.raw.report_unreachable(to),
                Delivery::Snapshot { to, has_arrived: true } => {
                    self.raw.report_snapshot(to, SnapshotStatus::Finish);
                }
                Delivery::Snapshot { to, has_arrived: false } => {
                    self.raw.report_snapshot(to, SnapshotStatus::Failure);
                }
            }
        }
    }

    /// Emits a change of this node's role, and publishes the status.
    fn follow_leadership(&mut self) {
        // On a full disk the node sends no heartbeats, so other voters replace it.
        let is_silent = self.is_full() && !self.is_only_voter();
        let (leads, raft) = (self.leads() && !is_silent, &self.raw.raft);
        let (id, term, log) = (raft.id, raft.term, &raft.raft_log);
        let has_caught_up = log.term(log.applied).is_ok_and(|applied| applied == term);
        let leader = Some(raft.leader_id).filter(|it| *it != INVALID_ID && (leads || *it != id));
        if self.leading.take_if(|since| !leads || *since != term).is_some() {
            self.host.emit(Event::Following);
            self.pending.abandon();
        }
        if !leads && !self.is_only_voter() {
            self.pending.abandon();
        }
        if leads && has_caught_up && self.leading.replace(term).is_none() {
            self.host.emit(Event::Leading);
        }
        let (leader, term) = self.overheard.map_or((leader, term), |(id, term)| (Some(id), term));
        // Files are copied from the leader, and requests forwarded to it.
        let leader = leader.filter(|_| self.forks.ending.is_none());
        let is_leading = self.leading.is_some();
        self.published.status.send_if_modified(|status| {
            let is_same = (status.leader, status.term, status.is_leading)
                == (leader, term, is_leading)
                && status.forked == self.forks.members
                && Arc::ptr_eq(&status.members, &self.members);
            if !is_same {
                let (members, forked) = (Arc::clone(&self.members), self.forks.members.clone());
                *status = Status { leader, term, is_leading, members, forked };
            }
            !is_same
        });
    }

    fn take_snapshot_if_due(&mut self) -> Result<(), NodeError> {
        let (raft, log, leads) = (&self.raw.raft, self.raw.store(), self.leads());
        let index = raft.raft_log.applied;
        let growth = Growth {
            snapshot: log.snapshot(),
            applied: index,
            bytes: log.bytes_since_snapshot(),
            led: leads.then_some(&self.members),
            is_sending: leads
                && raft.prs().iter().any(|(_, it)| it.state == ProgressState::Snapshot),
        };
        if self.compaction.is_due(&growth, &self.settings) {
            let (term, members) = (raft.raft_log.term(index)?, Members::clone(&self.members));
            self.compaction.begin(StoredSnapshot { index, term, bytes: 0, members });
            self.host.write_snapshot(index, Arc::clone(&self.published.machine.read()));
        }
        Ok(())
    }
}
