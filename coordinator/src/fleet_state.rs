//! The scheduler's state as a replicated state machine.

use fleetune_scheduler::state::{Applied, Effect, Entry, Refusal, Reply, State};

use crate::raft::{Machine, MachineError, Proposal};

/// Replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct FleetState {
    pub(crate) state: State,
    /// Number of entries since the start that could take a permission away. Open streams check
    /// theirs again when it changes.
    pub(crate) access_changes: u64,
}

/// Encodes an entry for the log and decodes it again. An entry that cannot be decoded (JSON has no
/// NaN) would stop this node permanently. This node applies the decoded entry.
pub(crate) fn encode(entry: &Entry) -> Result<Proposal<Entry>, MachineError> {
    let entry = serde_json::to_vec(entry).map_err(|error| MachineError(error.to_string()))?;
    let command = Some(FleetState::read(&entry)?);
    Ok(Proposal { entry, command })
}

impl Machine for FleetState {
    type Command = Entry;
    type Reply = Result<Reply, Refusal>;
    type Effect = Effect;

    fn read(entry: &[u8]) -> Result<Entry, MachineError> {
        serde_json::from_slice(entry).map_err(|error| MachineError(error.to_string()))
    }

    fn apply(&mut self, entry: Entry) -> (Self::Reply, Vec<Effect>) {
        self.access_changes += u64::from(entry.command.changes_access());
        let Applied { reply, effects } = self.state.apply_entry(entry);
        (reply, effects)
    }

    fn snapshot(&self) -> Result<Vec<u8>, MachineError> {
        serde_json::to_vec(&self.state).map_err(|error| MachineError(error.to_string()))
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), MachineError> {
        self.access_changes += 1;
        self.state =
            serde_json::from_slice(state).map_err(|error| MachineError(error.to_string()))?;
        Ok(())
    }
}
