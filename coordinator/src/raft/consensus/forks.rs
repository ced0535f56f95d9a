//! Guard in front of raft against members with another history.
//!
//! Raft assumes that no member forgets. After one has, it would count a contradicting log as a copy,
//! or overwrite it. So raft gets no message of such a member, and a member ends if the only leader
//! that it hears contradicts it.

use std::collections::BTreeSet;

use fleetune_proto::members::MemberId;
use raft::INVALID_ID;
use raft::prelude::{Message, MessageType};

use super::{Consensus, ELECTION_TICKS};
use crate::raft::claim::Claim;
use crate::raft::error::NodeError;
use crate::raft::machine::Machine;
use crate::raft::protocol::Host;
use crate::raft::storage::KeyValue;

/// Ticks in which a member that ends shows its log to the others, so that they can name the cause.
const ENDING_TICKS: u32 = 5;

#[derive(Default)]
pub(in crate::raft) struct Forks {
    /// Members whose log contradicts this one's.
    pub(super) members: BTreeSet<u64>,
    /// Remaining ticks of a member that ends, and its error. Raft takes no input meanwhile.
    pub(super) ending: Option<(u32, NodeError)>,
    /// Lets the simulation show what is lost without the guard.
    #[cfg(test)]
    pub(in crate::raft) are_ignored: bool,
}

impl<M: Machine, S: KeyValue, H: Host<M>> Consensus<M, S, H> {
    /// Returns the claim about the own log from entry `since` on.
    fn claim(&self, since: u64) -> Claim {
        let (raft, lineage) = (&self.raw.raft, self.lineage.since(since));
        Claim { term: raft.term, commit: raft.raft_log.committed, lineage }
    }

    /// Attaches the own claim, without the part that the receiver is known to share.
    pub(super) fn attach_claim(&self, message: &mut Message) {
        let raft = &self.raw.raft;
        let shared = match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                raft.prs().get(message.to).map_or(0, |it| it.matched)
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => message.commit,
            _ => 0,
        };
        self.claim(shared).attach(message);
    }

    /// Returns whether raft may have a message.
    pub(super) fn admits(&mut self, message: &Message) -> bool {
        use MessageType::{MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgSnapshot};
        use MessageType::{MsgRequestPreVote, MsgRequestVote};
        #[cfg(test)]
        if self.forks.are_ignored {
            return true;
        }
        if self.forks.ending.is_some() {
            return false;
        }
        let Some(theirs) = Claim::of(message) else { return false };
        let from = message.from;
        let own = self.claim(theirs.lineage.runs.first().map_or(u64::MAX, |run| run.first));
        if let Some(index) = own.fork_with(&theirs) {
            if self.forks.members.insert(from) {
                let member = MemberId(from);
                tracing::error!(%member, index, "the fleet has two histories: the log of this member contradicts the own one. Keep all data folders");
            }
            let is_of_leader = matches!(message.msg_type, MsgAppend | MsgHeartbeat | MsgSnapshot);
            if is_of_leader && !self.has_leader_besides(from) {
                let error = NodeError::Forked { leader: MemberId(from), index };
                self.forks.ending = Some((ENDING_TICKS, error));
            }
            return false;
        }
        // A late message from before the fork proves nothing.
        if theirs.lineage.last_term() >= own.lineage.last_term() {
            self.forks.members.remove(&from);
        }
        match message.msg_type {
            // Such a candidate can only win with the vote of a member that has forgotten.
            MsgRequestPreVote | MsgRequestVote => {
                !self.raw.raft.raft_log.is_up_to_date(message.index, message.log_term)
                    || own
                        .lineage
                        .first_difference(&theirs.lineage)
                        .is_none_or(|it| it > own.commit)
            }
            // Raft must not count a copy of entries that this leader never had.
            MsgAppendResponse if message.term == own.term => message.index <= own.lineage.last,
            _ => true,
        }
    }

    /// Returns whether this member leads or hears a leader. A forked one that wakes up must not end
    /// those who have replaced it.
    fn has_leader_besides(&self, other: u64) -> bool {
        let raft = &self.raw.raft;
        ![INVALID_ID, other].contains(&raft.leader_id) && raft.election_elapsed < ELECTION_TICKS
    }

    /// Counts a tick of a member that ends. Returns its error after the last one.
    pub(super) fn tick_to_end(&mut self) -> Result<(), NodeError> {
        let Some((ticks, error)) = self.forks.ending.take() else { return Ok(()) };
        let Some(ticks) = ticks.checked_sub(1) else { return Err(error) };
        self.forks.ending = Some((ticks, error));
        // Raft ignores this answer of a past term; only its claim counts.
        let (from, msg_type) = (self.raw.raft.id, MessageType::MsgHeartbeatResponse);
        let others = self.members.iter().map(|(id, _)| id).filter(|id| *id != from);
        let others = others.chain(self.forks.members.iter().copied());
        let note = |to| Message { msg_type, from, to, term: 1, ..Message::default() };
        self.send(others.map(note).collect());
        Ok(())
    }

    /// Adds raft's new entries to the lineage, and tags the first one of an own term.
    pub(super) fn extend_lineage(&mut self) {
        let (leads, raft) = (self.leads(), &mut self.raw.raft);
        let (term, lineage) = (raft.term, &mut self.lineage);
        if leads && lineage.last_term() != term {
            let (tag, unstable) = (self.host.draw_tag().to_be_bytes(), &mut raft.raft_log.unstable);
            let Some(first) = unstable.entries.iter_mut().find(|it| it.term == term) else {
                return;
            };
            first.context = tag.to_vec().into();
            unstable.entries_size += tag.len();
            // Raft has already copied the entry into its messages.
            let first = first.clone();
            let sent = raft.msgs.iter_mut().flat_map(|message| message.entries.iter_mut());
            for copy in sent.filter(|it| (it.index, it.term) == (first.index, term)) {
                copy.clone_from(&first);
            }
        }
        lineage.append(raft.raft_log.unstable_entries());
    }
}
