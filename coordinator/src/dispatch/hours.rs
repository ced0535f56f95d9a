//! Owners' hours on their way from the sessions to the log, from which all plans read them.

use fleetune_scheduler::internal::{HOURS_LEVEL, Operation, has_other_hours, reports_hours};

use crate::coordinator::Coordinator;

/// Proposes the reported hours that the log lacks, once all members read them.
pub(super) async fn record(coordinator: &Coordinator) {
    if !coordinator.logs_level(HOURS_LEVEL) {
        return;
    }
    let changes = coordinator.state(|state| {
        coordinator.sessions.new_hours(
            |agent| reports_hours(state, agent),
            |agent, hours| has_other_hours(state, agent, hours),
        )
    });
    for (agent, hours) in changes {
        let entry = coordinator.operation_entry(Operation::LentHours { agent, hours });
        if let Err(error) = coordinator.propose_entry(&entry).await {
            return tracing::warn!(%error, "an owner's hours did not reach the log");
        }
    }
}
