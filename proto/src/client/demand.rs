//! Requests of autoscalers.

use fleetune_shared::demand::{Announcement, Demand, GpuKind};

use super::{Client, ClientError};
use crate::routes;

/// Returns the work that could start now on further GPUs of a kind.
///
/// # Errors
/// Any [`ClientError`].
pub async fn demand(client: &Client, kind: &GpuKind) -> Result<Demand, ClientError> {
    client.ask(routes::GET_DEMAND, kind).await
}

/// Tells the fleet which GPUs an autoscaler can bring.
///
/// # Errors
/// Any [`ClientError`], also for a viewer.
pub async fn announce(client: &Client, announcement: &Announcement) -> Result<(), ClientError> {
    client.ask(routes::ANNOUNCE_GPUS, announcement).await
}
