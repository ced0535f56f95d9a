//! The request for the measured speeds of the fleet's GPUs.

use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::speeds_client::SpeedsClient;

/// Returns the scheduler's `ThroughputStats`, a type that this crate does not know.
///
/// # Errors
/// Any [`ClientError`].
pub async fn speeds<T: DeserializeOwned>(client: &Client) -> Result<T, ClientError> {
    let message = to_json(&());
    let ask = || async { SpeedsClient::new(client.transport()).get(message.clone()).await };
    Ok(from_json(&client.call_with_retry(ask).await?)?)
}
