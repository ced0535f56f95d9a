//! Hand-over of waiting commands, changes of members and reads to raft.

use raft::prelude::{Entry, Message, MessageType};

use super::Consensus;
use crate::raft::error::{NodeError, ProposeError};
use crate::raft::machine::{Machine, Proposal};
use crate::raft::pending::Position;
use crate::raft::protocol::{Host, reply};
use crate::raft::storage::KeyValue;

impl<M: Machine, S: KeyValue, H: Host<M>> Consensus<M, S, H> {
    /// Passes on the new requests once this node leads and has applied the earlier terms. A
    /// follower never proposes: raft would forward the entry, and its fate would be unknown.
    pub(super) fn propose_pending(&mut self) -> Result<(), NodeError> {
        if self.leading.is_some() {
            self.propose_commands();
            self.propose_change()?;
            self.ask_for_read_index();
        }
        Ok(())
    }

    /// Appends all new commands in one step, so that they share their messages and syncs. They
    /// gather until the previous ones are committed (group commit).
    fn propose_commands(&mut self) {
        let log = &self.raw.raft.raft_log;
        if log.committed < log.last_index() {
            return;
        }
        let (mut entries, mut proposers) = (Vec::new(), Vec::new());
        for (Proposal { entry, command }, answer) in self.pending.new_commands.drain(..) {
            entries.push(Entry { data: entry.into(), ..Entry::default() });
            proposers.push((answer, command));
        }
        match self.append(entries) {
            Some((first, term)) => {
                let positions = (first..).map(|index| (index, term));
                self.pending.commands.extend(positions.zip(proposers));
            }
            None => proposers.into_iter().for_each(|(to, _)| reply(to, Err(ProposeError::Busy))),
        }
    }

    fn propose_change(&mut self) -> Result<(), NodeError> {
        // Raft would replace a second change by an empty entry.
        while !self.raw.raft.has_pending_conf()
            && let Some((change, answer)) = self.pending.new_changes.pop_front()
        {
            match self.append(vec![change.to_entry()?]) {
                Some(position) => self.pending.change = Some((position, answer)),
                None => reply(answer, Err(ProposeError::Busy)),
            }
        }
        Ok(())
    }

    /// Returns the position of the first entry. Returns `None` if there is none, if too much is
    /// uncommitted, or during a transfer of the leadership.
    fn append(&mut self, entries: Vec<Entry>) -> Option<Position> {
        entries.first()?;
        let raft = &mut self.raw.raft;
        let first = (raft.raft_log.last_index() + 1, raft.term);
        let (msg_type, from, entries) = (MessageType::MsgPropose, raft.id, entries.into());
        raft.step(Message { msg_type, from, entries, ..Message::default() }).ok().map(|()| first)
    }

    /// Confirms the leadership with one round of heartbeats for all new reads.
    fn ask_for_read_index(&mut self) {
        if self.pending.new_reads.is_empty() {
            return;
        }
        self.reads_asked += 1;
        let context = self.reads_asked.to_be_bytes().to_vec();
        self.raw.read_index(context.clone());
        self.pending.reads.insert(context, std::mem::take(&mut self.pending.new_reads));
    }
}
