//! The request for the sizes of the stored files.

use fleetune_shared::stored_bytes::StoredBytes;

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::disk_use_client::DiskUseClient;

/// Returns the stored bytes: of all users for an admin, and else of this client's user.
///
/// # Errors
/// [`ErrorCode::Refused`](super::ErrorCode::Refused) up to version 0.4.0, and any other
/// [`ClientError`].
pub async fn stored_bytes(client: &Client) -> Result<StoredBytes, ClientError> {
    let request = to_json(&serde_json::Map::new());
    let ask = || async { DiskUseClient::new(client.transport()).get(request.clone()).await };
    let reply = client.call_if_known(ask).await?;
    Ok(from_json(&reply.ok_or_else(|| client.lacks("sizes by user and kind"))?)?)
}
