//! Agents that share cached blobs with other agents.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{AgentName, BlobHash};

/// Agent that shares cached blobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Name of the agent.
    pub agent: AgentName,
    /// Address of its blob service, as `HOST:PORT`.
    pub address: String,
    /// Blobs to fetch from this agent.
    pub blobs: BTreeSet<BlobHash>,
}
