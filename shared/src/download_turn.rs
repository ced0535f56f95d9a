//! Request and reply of `Downloads/Turn`, by which agents take turns to download base models.

use serde::{Deserialize, Serialize};

use crate::{AgentName, BlobHash, JobId};

/// Question of an agent, which it repeats while it lacks a part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnRequest {
    /// Job that waits for the base.
    pub job: JobId,
    /// File that the agent fetches now.
    pub blob: BlobHash,
    /// Bytes that it lacks of all files of the base. 0 ends its turn.
    pub bytes_left: u64,
}

/// Answer of the coordinator. The default lets the agent read from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// Number of downloads that go first; 0 if the agent may read from the coordinator.
    pub ahead: usize,
    /// Agents from which it can fetch the file while it waits.
    pub peers: Vec<SharingAgent>,
}

/// Agent that shares its cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharingAgent {
    /// Its name, for messages.
    pub agent: AgentName,
    /// Address of its blob service, as `HOST:PORT`.
    pub address: String,
}
