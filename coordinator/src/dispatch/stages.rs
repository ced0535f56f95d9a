//! Stages of pipelines that continue a stopped sweep.

use fleetune_scheduler::internal::sweep_control::continuation;
use fleetune_scheduler::pipeline;
use fleetune_scheduler::state::Command;

use crate::coordinator::Coordinator;
use crate::error::Error;

/// Decides about the running pipelines. Begins the stages that continue a stopped sweep, and returns
/// the commands for all else.
pub(super) async fn advance(coordinator: &Coordinator, now_ms: u64) -> Vec<Command> {
    let mut commands = Vec::new();
    for command in coordinator.state(|state| pipeline::decide(state, now_ms)) {
        let Some(operation) = coordinator.state(|state| continuation(state, &command)) else {
            commands.push(command);
            continue;
        };
        match coordinator.propose_entry(&coordinator.operation_entry(operation)).await {
            Ok(_) => {}
            Err(Error::Refused(refusal)) => {
                tracing::debug!(%refusal, "a planned stage is obsolete");
            }
            Err(error) => tracing::warn!(%error, "a planned stage did not reach the log"),
        }
    }
    commands
}
