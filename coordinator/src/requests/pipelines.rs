//! Requests about pipelines.

use std::sync::Arc;

use fleetune_scheduler::pipeline;
use fleetune_shared::{PipelinePhase, PipelineView};

use super::caller::Caller;
use super::{once, views};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Cancels a pipeline and returns its new view.
pub(crate) async fn cancel(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: String,
) -> Result<PipelineView, Error> {
    require_own(coordinator, caller, &name, "cancel it").await?;
    let (phase, now_ms) = (PipelinePhase::Cancelled, coordinator.clock.now_ms());
    let command = coordinator.state(|state| pipeline::ending(state, &name, phase, now_ms));
    once::propose(coordinator, caller, command).await?;
    views::read(coordinator, caller, move |views| views.pipeline(&name)).await?
}

/// Returns an error unless the caller may change a pipeline. `action` completes "only … can".
pub(super) async fn require_own(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: &str,
    action: &str,
) -> Result<(), Error> {
    caller.set_subject(name);
    let pipeline = name.to_owned();
    let view = views::read(coordinator, caller, move |views| views.pipeline(&pipeline)).await??;
    caller.require_own(&view.user, &format!("pipeline `{name}`"), action)
}
