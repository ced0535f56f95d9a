//! Requests of autoscalers.

use fleetune_shared::demand::{Announcement, Demand, GpuKind};

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::autoscalers_client::AutoscalersClient;
use crate::v1::demands_client::DemandsClient;

/// Returns the work that could start now on further GPUs of a kind.
///
/// # Errors
/// Any [`ClientError`].
pub async fn demand(client: &Client, kind: &GpuKind) -> Result<Demand, ClientError> {
    let message = to_json(kind);
    let ask = || async { DemandsClient::new(client.transport()).get(message.clone()).await };
    Ok(from_json(&client.call_with_retry(ask).await?)?)
}

/// Tells the fleet which GPUs an autoscaler can bring.
///
/// # Errors
/// Any [`ClientError`], also for a viewer.
pub async fn announce(client: &Client, announcement: &Announcement) -> Result<(), ClientError> {
    let message = to_json(announcement);
    let ask =
        || async { AutoscalersClient::new(client.transport()).announce(message.clone()).await };
    client.call_with_retry(ask).await.map(drop)
}
