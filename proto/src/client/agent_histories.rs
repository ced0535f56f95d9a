//! Requests about the histories of agents.

use fleetune_shared::agent_history::{AgentHistoryQuery, MachineHistory};

use super::{Client, ClientError, ErrorCode, REPLY_BYTES_MAX};
use crate::convert::json::{from_json, to_json};
use crate::v1::agent_histories_client::AgentHistoriesClient;

/// Returns the history of one agent, or the sums of all.
///
/// # Errors
/// If the agent is unknown or the coordinator is too old, and any other [`ClientError`].
pub async fn agent_histories(
    client: &Client,
    query: &AgentHistoryQuery,
) -> Result<Vec<MachineHistory>, ClientError> {
    let message = to_json(query);
    let service =
        || AgentHistoriesClient::new(client.transport()).max_decoding_message_size(REPLY_BYTES_MAX);
    let ask = || async { service().get(message.clone()).await };
    let Some(reply) = client.call_if_known(ask).await? else {
        let why = format!("the coordinator at {} keeps no history of agents", client.address());
        return Err(ClientError::new(ErrorCode::Refused, why).with_hint("upgrade the coordinator"));
    };
    Ok(from_json(&reply)?)
}
