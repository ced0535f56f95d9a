//! The scheduler's state as a replicated state machine.

use std::io::{self, BufReader, BufWriter, Read, Write};

use fleetune_scheduler::state::stored::read_entry;
use fleetune_scheduler::state::{Applied, Command, Effect, Entry, Refusal, Reply, State};

use crate::raft::{Machine, MachineError, Profile, Proposal};

/// Replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct FleetState {
    pub(crate) state: State,
    /// Number of entries since the last restore that could take a permission away. Open streams check
    /// theirs again when it changes.
    pub(crate) access_changes: u64,
}

/// Encodes an entry for the log and decodes it again. An entry that cannot be decoded (JSON has no
/// NaN) would stop this node permanently. This node applies the decoded entry.
pub(crate) fn encode(entry: &Entry) -> Result<Proposal<Entry>, MachineError> {
    let entry = serde_json::to_string(entry)?.into_bytes();
    let command = Some(FleetState::read(&entry)?);
    Ok(Proposal { entry, command })
}

impl Machine for FleetState {
    type Command = Entry;
    type Reply = Result<Reply, Refusal>;
    type Effect = Effect;

    fn read(entry: &[u8]) -> Result<Entry, MachineError> {
        Ok(read_entry(entry)?)
    }

    fn apply(&mut self, entry: Entry) -> (Self::Reply, Vec<Effect>) {
        self.access_changes += u64::from(entry.changes.iter().any(Command::changes_access));
        let Applied { reply, effects } = self.state.apply_entry(entry);
        (reply, effects)
    }

    fn write(&self, mut to: impl Write) -> io::Result<()> {
        write_state(&self.state, &mut to)
    }

    fn restore(mut from: impl Read) -> Result<Self, MachineError> {
        Ok(Self { state: read_state(&mut from)?, access_changes: 0 })
    }
}

/// Is not generic, because serde compiles all types of the state again for each type of writer.
fn write_state(state: &State, to: &mut dyn Write) -> io::Result<()> {
    let mut buffered = BufWriter::new(to);
    serde_json::to_writer(&mut buffered, state)?;
    buffered.into_inner()?;
    Ok(())
}

/// Is not generic, for the reason of [`write_state`].
fn read_state(from: &mut dyn Read) -> serde_json::Result<State> {
    serde_json::from_reader(BufReader::new(from))
}

/// Returns the profile of a member that runs this version at `address`.
pub(crate) fn own_profile(address: String) -> Profile {
    Profile { address, version: env!("CARGO_PKG_VERSION").into() }
}
