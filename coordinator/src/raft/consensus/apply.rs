//! Application of committed entries and of the leader's snapshots.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft::INVALID_ID;
use raft::prelude::{Entry, EntryType};

use super::Consensus;
use crate::raft::error::NodeError;
use crate::raft::machine::Machine;
use crate::raft::members::MemberChange;
use crate::raft::protocol::{Event, Host, Received, reply};
use crate::raft::storage::KeyValue;

impl<M: Machine, S: KeyValue, H: Host<M>> Consensus<M, S, H> {
    pub(super) fn restore(&mut self, index: u64, received: Received<M>) {
        *self.published.machine.write() = Arc::new(received.state);
        self.members = Arc::new(received.members);
        self.published.applied.store(index, Ordering::Relaxed);
        tracing::info!(index, bytes = received.bytes, "installed a snapshot of the leader");
        self.host.emit(Event::Restored);
    }

    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> Result<(), NodeError> {
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        let mut answers = Vec::new();
        for entry in entries {
            let index = entry.index;
            if entry.entry_type != EntryType::EntryNormal {
                self.change_members(&entry)?;
                continue;
            }
            // A new leader starts its term with an empty entry.
            if entry.data.is_empty() {
                continue;
            }
            let (answer, command) = self.pending.commands.remove(&(index, entry.term)).unzip();
            let command = match command.flatten() {
                Some(command) => command,
                None => {
                    M::read(&entry.data).map_err(|source| NodeError::Entry { index, source })?
                }
            };
            let (said, effects) = Arc::make_mut(&mut self.published.machine.write()).apply(command);
            answers.extend(answer.map(|answer| (answer, said)));
            if index > self.replayed {
                self.host.emit(Event::Applied(effects));
            }
        }
        self.published.applied.store(last, Ordering::Relaxed);
        for (answer, said) in answers {
            reply(answer, Ok(said));
        }
        Ok(())
    }

    fn change_members(&mut self, entry: &Entry) -> Result<(), NodeError> {
        let index = entry.index;
        let change =
            MemberChange::of(entry).map_err(|source| NodeError::Entry { index, source })?;
        let mut members = (*self.members).clone();
        let outcome = members.apply(change);
        if let Ok(Some(step)) = &outcome {
            self.raw.apply_conf_change(step)?;
        }
        self.members = Arc::new(members);
        // A restart replays the committed changes. Without this one, the node could wait for the
        // vote of a member that is gone.
        if index > self.replayed {
            self.raw.mut_store().stage_hard_state();
        }
        // Raft would let a removed leader go on. It still votes until the others refuse it.
        if self.leads() && self.members.get(self.raw.raft.id).is_none() {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, INVALID_ID);
        }
        let own = self.pending.change.take_if(|(position, _)| *position == (index, entry.term));
        if let Some((_, answer)) = own {
            // The status shows the change before its proposer continues.
            self.published.status.send_modify(|it| it.members = Arc::clone(&self.members));
            self.changed = Some((answer, outcome.map(drop)));
        }
        Ok(())
    }
}
