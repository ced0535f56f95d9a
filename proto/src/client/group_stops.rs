//! Request that stops a sweep or a pipeline.

use fleetune_shared::group_stop::{GroupStopReply, GroupStopRequest};
use fleetune_shared::view_query::GroupKind;

use super::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::group_stops_client::GroupStopsClient;

/// Asks the fleet to stop a sweep or a pipeline. The reply comes before its jobs have ended, and a
/// coordinator of an earlier release does not accept the request.
///
/// # Errors
/// If the group does not exist, or belongs to another user.
pub async fn stop_group(
    client: &Client,
    kind: GroupKind,
    name: &str,
) -> Result<GroupStopReply, ClientError> {
    let message = to_json(&GroupStopRequest { name: name.to_owned() });
    let send = || async {
        let mut stops = GroupStopsClient::new(client.transport());
        match kind {
            GroupKind::Sweep => stops.stop_sweep(message.clone()).await,
            GroupKind::Pipeline => stops.stop_pipeline(message.clone()).await,
        }
    };
    match client.call_if_known(send).await? {
        Some(reply) => Ok(from_json(&reply)?),
        None => Ok(GroupStopReply { is_accepted: false }),
    }
}
