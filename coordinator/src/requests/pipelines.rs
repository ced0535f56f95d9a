//! Requests about pipelines.

use std::sync::Arc;

use fleetune_proto::v1;
use fleetune_scheduler::state::Command;
use fleetune_shared::PipelinePhase;

use super::caller::Caller;
use super::{once, views};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Cancels a pipeline and returns its new view.
pub(crate) async fn cancel(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: String,
) -> Result<v1::Pipeline, Error> {
    caller.set_subject(&name);
    let view = || {
        let name = name.clone();
        views::read(coordinator, caller, move |views| views.pipeline(&name))
    };
    let user = view().await??.into_released().user;
    caller.require_own(&user, &format!("pipeline `{name}`"), "cancel it")?;
    let (phase, now_ms) = (PipelinePhase::Cancelled, coordinator.clock.now_ms());
    let command = Command::EndPipeline { pipeline: name.clone(), phase, now_ms };
    once::propose(coordinator, caller, command).await?;
    Ok(view().await??.into_released().into())
}
