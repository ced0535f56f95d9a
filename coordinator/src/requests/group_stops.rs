//! Request that stops a sweep or a pipeline.

use std::sync::Arc;

use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::group_stop::GroupStop;
use fleetune_shared::view_query::GroupKind;

use super::caller::Caller;
use super::{control, once, pipelines, sweeps};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Logs the stop of a group, if the caller may change it. The leader then ends the group, whatever
/// becomes of the caller. A group that has ended stays as it is.
pub(crate) async fn stop(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    kind: GroupKind,
    name: &str,
) -> Result<(), Error> {
    match kind {
        GroupKind::Sweep => sweeps::require_changeable(coordinator, caller, name).await?,
        GroupKind::Pipeline => pipelines::require_own(coordinator, caller, name, "stop it").await?,
    }
    let stop = GroupStop { kind, name: name.to_owned(), reason: control::stop_reason(caller) };
    once::propose(coordinator, caller, Command::StopGroup(stop)).await
}
