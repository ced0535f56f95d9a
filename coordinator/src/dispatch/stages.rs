//! Stages of pipelines that continue a stopped sweep.

use fleetune_scheduler::internal::sweep_control::continuation;
use fleetune_scheduler::pipeline;
use fleetune_scheduler::state::Command;

use super::planned::propose;
use crate::coordinator::Coordinator;

/// Decides about the running pipelines. Begins the stages that continue a stopped sweep, and returns
/// the commands for all else.
pub(super) async fn advance(coordinator: &Coordinator, now_ms: u64) -> Vec<Command> {
    let mut commands = Vec::new();
    for command in coordinator.state(|state| pipeline::decide(state, now_ms)) {
        let Some(operation) = coordinator.state(|state| continuation(state, &command)) else {
            commands.push(command);
            continue;
        };
        propose(coordinator, "a planned stage", &coordinator.operation_entry(operation)).await;
    }
    commands
}
