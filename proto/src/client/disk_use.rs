//! The request for the sizes of the stored files.

use fleetune_shared::stored_bytes::StoredBytes;

use super::{Client, ClientError};
use crate::routes;

/// Returns the stored bytes: of all users for an admin, and else of this client's user.
///
/// # Errors
/// Any [`ClientError`].
pub async fn stored_bytes(client: &Client) -> Result<StoredBytes, ClientError> {
    client.ask(routes::GET_DISK_USE, &()).await
}
