//! The request for the measured speeds of the fleet's GPUs.

use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::routes;

/// Returns the scheduler's `SpeedSummary`, a type that this crate does not know.
///
/// # Errors
/// Any [`ClientError`].
pub async fn speeds<T: DeserializeOwned>(client: &Client) -> Result<T, ClientError> {
    client.ask_as(routes::GET_SPEEDS, &()).await
}
