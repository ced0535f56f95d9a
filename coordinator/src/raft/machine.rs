//! State machine that the log is applied to. The node does not depend on jobs, and the state
//! machine does not depend on the log.

use std::io::{self, Read, Write};

use thiserror::Error;

/// Deterministic state machine: the same commands in the same order produce the same state, byte
/// for byte.
///
/// It is cloned when a command arrives while a reader uses the state, so a clone must be cheap.
pub(crate) trait Machine: Clone + Default + Send + Sync + 'static {
    /// Content of a log entry.
    type Command: Send + 'static;
    /// Reply to the sender of a command.
    type Reply: Send + 'static;
    /// Consequence of a command outside the state.
    type Effect: Send + 'static;

    /// Decodes a log entry.
    ///
    /// # Errors
    /// If the entry cannot be decoded. The node then stops, because its state would differ without
    /// the entry.
    fn read(entry: &[u8]) -> Result<Self::Command, MachineError>;

    /// Applies a command.
    fn apply(&mut self, command: Self::Command) -> (Self::Reply, Vec<Self::Effect>);

    /// Encodes the whole state.
    fn write(&self, to: impl Write) -> io::Result<()>;

    /// Decodes a state that [`write`](Self::write) encoded.
    fn restore(from: impl Read) -> Result<Self, MachineError>;
}

/// Command that is proposed to the log.
#[derive(Debug)]
pub(crate) struct Proposal<C> {
    /// Encoded command.
    pub(crate) entry: Vec<u8>,
    /// The command decoded from `entry`. If it is `None`, the entry is decoded when it is applied.
    pub(crate) command: Option<C>,
}

impl<C> From<Vec<u8>> for Proposal<C> {
    fn from(entry: Vec<u8>) -> Self {
        Self { entry, command: None }
    }
}

/// Error for a command or a snapshot that this version cannot decode.
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct MachineError(pub(crate) String);

impl From<serde_json::Error> for MachineError {
    fn from(error: serde_json::Error) -> Self {
        Self(error.to_string())
    }
}
