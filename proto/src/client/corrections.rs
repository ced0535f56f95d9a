//! The request for the corrections of memory estimates that placement applies.

use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::corrections_client::CorrectionsClient;

/// Returns the scheduler's `EstimateCalibration`, a type that this crate does not know. `None` if the
/// coordinator is older than version 0.8.0.
///
/// # Errors
/// Any other [`ClientError`].
pub async fn corrections<T: DeserializeOwned>(client: &Client) -> Result<Option<T>, ClientError> {
    let message = to_json(&());
    let ask = || async { CorrectionsClient::new(client.transport()).get(message.clone()).await };
    Ok(client.call_if_known(ask).await?.as_ref().map(from_json).transpose()?)
}
