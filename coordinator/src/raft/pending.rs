//! Requests that wait for the log.

use std::collections::{HashMap, VecDeque};

use super::error::ProposeError;
use super::machine::{Machine, Proposal};
use super::members::MemberChange;
use super::protocol::{ChangeOutcome, ReplySender, reply};

/// Index and term of an entry. Together they identify it on all members.
pub(super) type Position = (u64, u64);

/// Sender for the reply to a command, and the decoded command if there is one.
type Proposer<M> = (ReplySender<<M as Machine>::Reply>, Option<<M as Machine>::Command>);

type NewCommand<M> = (Proposal<<M as Machine>::Command>, ReplySender<<M as Machine>::Reply>);

pub(super) struct Pending<M: Machine> {
    /// Commands that are not in the log yet.
    pub(super) new_commands: Vec<NewCommand<M>>,
    /// Changes of members that wait for the previous one.
    pub(super) new_changes: VecDeque<(MemberChange, ReplySender<ChangeOutcome>)>,
    /// Reads that have not asked for the commit index yet.
    pub(super) new_reads: Vec<ReplySender<()>>,
    /// Commands in the log.
    pub(super) commands: HashMap<Position, Proposer<M>>,
    /// Change of members in the log.
    pub(super) change: Option<(Position, ReplySender<ChangeOutcome>)>,
    /// Reads that wait for a majority to confirm the leader, by their request's context.
    pub(super) reads: HashMap<Vec<u8>, Vec<ReplySender<()>>>,
    /// Reads that are answered when this index is applied.
    pub(super) confirmed_reads: Vec<(u64, Vec<ReplySender<()>>)>,
}

impl<M: Machine> Pending<M> {
    pub(super) fn new() -> Self {
        Self {
            new_commands: Vec::new(),
            new_changes: VecDeque::new(),
            new_reads: Vec::new(),
            commands: HashMap::new(),
            change: None,
            reads: HashMap::new(),
            confirmed_reads: Vec::new(),
        }
    }

    /// Answers the reads that need no entry after `applied`.
    pub(super) fn answer_reads(&mut self, applied: u64) {
        let ready = self.confirmed_reads.extract_if(.., |(index, _)| *index <= applied);
        ready.flat_map(|(_, answers)| answers).for_each(|answer| reply(answer, Ok(())));
    }

    /// Refuses the changes that are not in the log yet.
    pub(super) fn refuse_new(&mut self, error: &ProposeError) {
        self.new_commands.drain(..).for_each(|(_, answer)| reply(answer, Err(error.clone())));
        self.new_changes.drain(..).for_each(|(_, answer)| reply(answer, Err(error.clone())));
    }

    /// Ends all requests, because this node does not lead. The next leader may commit those that
    /// are in the log.
    pub(super) fn abandon(&mut self) {
        self.refuse_new(&ProposeError::NotLeader);
        self.commands.drain().for_each(|(_, (to, _))| reply(to, Err(ProposeError::Unknown)));
        if let Some((_, answer)) = self.change.take() {
            reply(answer, Err(ProposeError::Unknown));
        }
        let reads = self.reads.drain().flat_map(|(_, answers)| answers);
        for answer in reads.chain(self.new_reads.drain(..)) {
            reply(answer, Err(ProposeError::NotLeader));
        }
    }
}
