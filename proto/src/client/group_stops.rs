//! Request that stops a sweep or a pipeline.

use fleetune_shared::group_stop::GroupStopRequest;
use fleetune_shared::view_query::GroupKind;

use super::{Client, ClientError};
use crate::routes;

/// Asks the fleet to stop a sweep or a pipeline. The reply comes before its jobs have ended.
///
/// # Errors
/// If the group does not exist, or belongs to another user.
pub async fn stop_group(client: &Client, kind: GroupKind, name: &str) -> Result<(), ClientError> {
    let route = match kind {
        GroupKind::Sweep => routes::STOP_SWEEP,
        GroupKind::Pipeline => routes::STOP_PIPELINE,
    };
    client.ask(route, &GroupStopRequest { name: name.to_owned() }).await
}
