//! Requests about the histories of agents.

use fleetune_shared::agent_history::{AgentHistoryQuery, MachineHistory};

use super::{Client, ClientError};
use crate::routes;

/// Returns the history of one agent, or the sums of all.
///
/// # Errors
/// If the agent is unknown, and any other [`ClientError`].
pub async fn agent_histories(
    client: &Client,
    query: &AgentHistoryQuery,
) -> Result<Vec<MachineHistory>, ClientError> {
    client.ask(routes::GET_AGENT_HISTORIES, query).await
}
