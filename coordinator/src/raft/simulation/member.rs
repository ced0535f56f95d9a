//! One simulated machine: its disk, its clock, and the process of a coordinator.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fleetune_scheduler::state::Effect;
use raft::prelude::Message;

use super::disk::{Disk, Platter};
use crate::fleet_state::{FleetState, own_profile};
use crate::raft::consensus::Consensus;
use crate::raft::protocol::{Host, Input};
use crate::raft::storage::{Identity, Log, StorageError, StoredSnapshot};
use crate::raft::{Event, Machine as _, Members, Node, NodeError, NodeSettings, Status};

/// Time that a snapshot takes to be written.
const SNAPSHOT_MS: u64 = 170;

/// Outputs of a process.
#[derive(Default)]
pub(super) struct Outputs {
    disk: Disk,
    tag: u64,
    /// Messages, with the time that the process had waited for its disk before each.
    sent: Vec<(u64, Message)>,
    writing: Option<(u64, Arc<FleetState>)>,
}

impl Host<FleetState> for Outputs {
    fn send(&mut self, message: Message) -> bool {
        self.sent.push((self.disk.lock().waited_ms, message));
        true
    }

    fn write_snapshot(&mut self, index: u64, state: Arc<FleetState>) {
        assert!(self.writing.replace((index, state)).is_none(), "two snapshots at once");
    }

    fn discard_snapshots(&mut self, index: u64) {
        // With the planted bug, the log may still name an older one.
        let mut disk = self.disk.lock();
        if !disk.acknowledges_early {
            disk.snapshots.retain(|stored, _| *stored >= index);
        }
    }

    fn draw_tag(&mut self) -> u64 {
        self.tag
    }

    fn emit(&mut self, _: Event<Effect>) {}
}

pub(super) struct Member {
    pub(super) id: u64,
    pub(super) disk: Disk,
    /// Differs between all processes of all machines.
    pub(super) process_id: u64,
    /// Whether it checks the claims of other members.
    pub(super) has_guard: bool,
    /// `true` after an error about its history, until the next start.
    pub(super) has_ended: bool,
    pub(super) has_seen_fork: bool,
    /// Names of the jobs that the process has applied.
    pub(super) jobs: Vec<String>,
    /// The same at its start, and thus on its disk.
    jobs_at_start: Vec<String>,
    process: Option<Consensus<FleetState, Disk, Outputs>>,
    inbox: Vec<Input<FleetState>>,
    /// Time until which the process is suspended, or waits for its disk.
    pub(super) busy_until_ms: u64,
    /// Length of a tick on this machine's clock.
    pub(super) tick_ms: u64,
    /// Error of this machine's wall clock.
    pub(super) clock_offset_ms: i64,
    next_tick_ms: u64,
    snapshot_done_ms: Option<u64>,
}

impl Member {
    /// Creates and starts the founder of a cluster, or else a node that waits for a snapshot.
    pub(super) fn new(id: u64, is_founder: bool) -> Self {
        let mut member = Self {
            id,
            disk: Disk::default(),
            process_id: id,
            has_guard: true,
            has_ended: false,
            has_seen_fork: false,
            jobs: Vec::new(),
            jobs_at_start: Vec::new(),
            process: None,
            inbox: Vec::new(),
            busy_until_ms: 0,
            tick_ms: 100,
            clock_offset_ms: 0,
            next_tick_ms: 0,
            snapshot_done_ms: None,
        };
        let mut snapshot = StoredSnapshot::default();
        if is_founder {
            let bytes = member.store_snapshot(1, &FleetState::default());
            let members = Members::founded_by(id, own_profile(String::new()));
            snapshot = StoredSnapshot { index: 1, term: 1, bytes, members };
        }
        let identity = Identity { cluster: "lab".into(), node: id };
        Log::create(member.disk.clone(), identity, snapshot).unwrap();
        member.start();
        member
    }

    fn store_snapshot(&self, index: u64, state: &FleetState) -> u64 {
        let mut file = Vec::new();
        state.write(&mut file).unwrap();
        self.disk.lock().snapshots.insert(index, file);
        // A small size makes the next snapshot due after few entries.
        1
    }

    /// Returns the log on the disk, and the state of its snapshot.
    fn open(&self) -> (Log<Disk>, FleetState) {
        let Ok(log) = Log::open(self.disk.clone()).unwrap() else { panic!("the log is empty") };
        let state = match log.snapshot().index {
            0 => FleetState::default(),
            index => FleetState::restore(&self.disk.lock().snapshots[&index][..]).unwrap(),
        };
        (log, state)
    }

    /// Starts the process from its disk, unless it runs.
    pub(super) fn start(&mut self) {
        if self.process.is_some() {
            return;
        }
        let (log, state) = self.open();
        (self.process_id, self.has_ended) = (self.process_id.wrapping_add(1), false);
        let outputs =
            Outputs { disk: self.disk.clone(), tag: self.process_id, ..Outputs::default() };
        let settings = NodeSettings { snapshot_entries: 24, ..NodeSettings::default() };
        self.disk.lock().fails_during_write = None;
        self.process = Some(Consensus::start(log, state, outputs, &settings).unwrap());
        // The commit index on the disk may be a moment old.
        self.jobs = std::mem::take(&mut self.jobs_at_start);
        self.keep_jobs(&self.state().unwrap().1);
        self.jobs_at_start.clone_from(&self.jobs);
    }

    /// Checks that a state has all jobs that this member has held, and notes its further ones.
    fn keep_jobs(&mut self, fleet: &FleetState) {
        let mut names = fleet.state.jobs().map(|job| &job.spec.name);
        let are_kept = self.jobs.iter().all(|held| names.next() == Some(held));
        assert!(are_kept || self.disk.lock().acknowledges_early, "a disk has lost a job");
        self.jobs.extend(names.cloned());
    }

    /// Stops the machine, and replaces its disk by an old copy.
    pub(super) fn set_back(&mut self, copy: Platter) {
        self.lose_power();
        *self.disk.lock() = copy;
        self.jobs_at_start.clear();
    }

    /// Restarts as the only member, with all entries of the log.
    pub(super) fn recover(&mut self) {
        self.lose_power();
        let (log, state) = self.open();
        let (state, members) = Node::replay_onto(state, &log).unwrap();
        self.keep_jobs(&state);
        (self.disk, self.jobs_at_start) = (Disk::default(), self.jobs.clone());
        let (index, term) = (log.last() + 1, log.current_term() + 1);
        let (bytes, members) = (self.store_snapshot(index, &state), members.reduced_to(self.id));
        let snapshot = StoredSnapshot { index, term, bytes, members: members.unwrap() };
        Log::create(self.disk.clone(), log.identity().clone(), snapshot).unwrap();
        self.start();
    }

    pub(super) fn lose_power(&mut self) {
        (self.process, self.snapshot_done_ms, self.busy_until_ms) = (None, None, 0);
        self.inbox.clear();
        self.disk.lock().lose_power();
    }

    /// Queues an input. A machine without a process drops it.
    pub(super) fn push(&mut self, input: Input<FleetState>) {
        self.inbox.extend(self.process.is_some().then_some(input));
    }

    pub(super) fn status(&self) -> Option<Status> {
        Some(self.process.as_ref()?.published.status.borrow().clone())
    }

    /// Returns the index of the last applied entry, and the state after it.
    pub(super) fn state(&self) -> Option<(u64, Arc<FleetState>)> {
        let published = &self.process.as_ref()?.published;
        Some((published.applied.load(Ordering::Relaxed), Arc::clone(&published.machine.read())))
    }

    /// Runs one round of the process, as its thread would. Returns its messages with their delays.
    pub(super) fn run(&mut self, now_ms: u64) -> Vec<(u64, Message)> {
        if now_ms < self.busy_until_ms {
            return Vec::new();
        }
        if now_ms >= self.next_tick_ms {
            self.next_tick_ms = now_ms + self.tick_ms;
            self.push(Input::Tick);
        }
        self.finish_snapshot(now_ms);
        let Some(process) = self.process.as_mut().filter(|_| !self.inbox.is_empty()) else {
            return Vec::new();
        };
        self.disk.lock().waited_ms = 0;
        process.forks.are_ignored = !self.has_guard;
        let applied = process.published.applied.load(Ordering::Relaxed);
        let handled = self.inbox.drain(..).try_for_each(|input| process.handle(input));
        let outcome = handled.and_then(|()| process.advance());
        let sent = std::mem::take(&mut process.host.sent);
        self.has_seen_fork |= !process.published.status.borrow().forked.is_empty();
        if process.host.writing.is_some() {
            self.snapshot_done_ms.get_or_insert(now_ms + SNAPSHOT_MS);
        }
        self.busy_until_ms = now_ms + self.disk.lock().waited_ms;
        if let Some((_, fleet)) = self.state().filter(|(index, _)| *index != applied) {
            self.keep_jobs(&fleet);
        }
        match outcome {
            Err(NodeError::Forked { .. } | NodeError::LostEntries { .. }) => {
                self.lose_power();
                self.has_ended = true;
                let (log, state) = self.open();
                self.keep_jobs(&Node::replay_onto(state, &log).unwrap().0);
            }
            // All that the process did before the write has happened.
            Err(NodeError::Storage(StorageError::Io { .. })) => self.lose_power(),
            outcome => outcome.unwrap(),
        }
        sent
    }

    fn finish_snapshot(&mut self, now_ms: u64) {
        let is_done = self.snapshot_done_ms.take_if(|done| *done <= now_ms).is_some();
        let process = self.process.as_mut().filter(|_| is_done);
        if let Some((index, state)) = process.and_then(|it| it.host.writing.take()) {
            let is_full = self.disk.lock().is_full;
            let bytes = (!is_full).then(|| self.store_snapshot(index, &state));
            self.push(Input::SnapshotWritten(bytes));
        }
    }
}
