//! Requests about the histories of agents.

use fleetune_shared::agent_history::{AgentHistoryQuery, MachineHistory};

use super::{Client, ClientError, REPLY_BYTES_MAX};
use crate::convert::json::{from_json, to_json};
use crate::v1::agent_histories_client::AgentHistoriesClient;

/// Returns the history of one agent, or the sums of all.
///
/// # Errors
/// If the agent is unknown, and any other [`ClientError`].
pub async fn agent_histories(
    client: &Client,
    query: &AgentHistoryQuery,
) -> Result<Vec<MachineHistory>, ClientError> {
    let message = to_json(query);
    let service =
        || AgentHistoriesClient::new(client.transport()).max_decoding_message_size(REPLY_BYTES_MAX);
    let ask = || async { service().get(message.clone()).await };
    Ok(from_json(&client.call_with_retry(ask).await?)?)
}
