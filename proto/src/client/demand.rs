//! The request for the fleet's demand.

use fleetune_shared::internal::{Demand, GpuKind};

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::demands_client::DemandsClient;

/// Returns the work that could start now on further GPUs of a kind.
///
/// # Errors
/// Any [`ClientError`], also if the coordinator is older than version 0.5.0.
pub async fn demand(client: &Client, kind: &GpuKind) -> Result<Demand, ClientError> {
    let message = to_json(kind);
    let ask = || async { DemandsClient::new(client.transport()).get(message.clone()).await };
    let reply = client.call_if_known(ask).await?;
    Ok(from_json(&reply.ok_or_else(|| client.lacks("reports of demand"))?)?)
}
