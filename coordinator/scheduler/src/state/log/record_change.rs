//! Changes of the histories of agents; see `crate::state::agent_records`.

use fleetune_shared::AgentName;
use serde::{Deserialize, Serialize};

/// Change that the leader makes to the histories of agents.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RecordChange {
    /// Begins the histories of all agents.
    Begin,
    /// Notes a notification, so that no leader repeats it.
    Notified {
        /// The agents that it names.
        agents: Vec<AgentName>,
        /// Their standing in it.
        standing: AgentStanding,
    },
}

/// State of an agent in a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentStanding {
    /// It is connected and has no fault.
    Well,
    /// It stopped responding without having been stopped.
    Gone,
    /// Its driver has an error, or it is in backoff.
    Faulty,
}
