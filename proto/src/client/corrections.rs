//! The request for the corrections of memory estimates that placement applies.

use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::routes;

/// Returns the scheduler's `EstimateCalibration`, a type that this crate does not know.
///
/// # Errors
/// Any [`ClientError`].
pub async fn corrections<T: DeserializeOwned>(client: &Client) -> Result<T, ClientError> {
    client.ask_as(routes::GET_CORRECTIONS, &()).await
}
