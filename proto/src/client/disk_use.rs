//! The request for the sizes of the stored files.

use fleetune_shared::stored_bytes::StoredBytes;

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::disk_use_client::DiskUseClient;

/// Returns the stored bytes: of all users for an admin, and else of this client's user.
///
/// # Errors
/// Any [`ClientError`].
pub async fn stored_bytes(client: &Client) -> Result<StoredBytes, ClientError> {
    let request = to_json(&serde_json::Map::new());
    let ask = || async { DiskUseClient::new(client.transport()).get(request.clone()).await };
    Ok(from_json(&client.call_with_retry(ask).await?)?)
}
