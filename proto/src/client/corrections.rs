//! The request for the corrections of memory estimates that placement applies.

use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::corrections_client::CorrectionsClient;

/// Returns the scheduler's `EstimateCalibration`, a type that this crate does not know.
///
/// # Errors
/// Any [`ClientError`].
pub async fn corrections<T: DeserializeOwned>(client: &Client) -> Result<T, ClientError> {
    let message = to_json(&());
    let ask = || async { CorrectionsClient::new(client.transport()).get(message.clone()).await };
    Ok(from_json(&client.call_with_retry(ask).await?)?)
}
