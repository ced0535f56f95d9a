//! Request that stops a sweep or a pipeline.

use fleetune_shared::group_stop::GroupStopRequest;
use fleetune_shared::view_query::GroupKind;

use super::{Client, ClientError};
use crate::convert::json::to_json;
use crate::v1::group_stops_client::GroupStopsClient;

/// Asks the fleet to stop a sweep or a pipeline. The reply comes before its jobs have ended.
///
/// # Errors
/// If the group does not exist, or belongs to another user.
pub async fn stop_group(client: &Client, kind: GroupKind, name: &str) -> Result<(), ClientError> {
    let message = to_json(&GroupStopRequest { name: name.to_owned() });
    let send = || async {
        let mut stops = GroupStopsClient::new(client.transport());
        match kind {
            GroupKind::Sweep => stops.stop_sweep(message.clone()).await,
            GroupKind::Pipeline => stops.stop_pipeline(message.clone()).await,
        }
    };
    client.call_with_retry(send).await.map(drop)
}
