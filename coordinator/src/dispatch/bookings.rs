//! Starts and ends of bookings that the leader decides.

use fleetune_scheduler::internal::Operation;
use fleetune_scheduler::internal::bookings::plan_bookings;

use crate::coordinator::Coordinator;
use crate::error::Error;

/// Proposes the starts and ends that are due.
pub(super) async fn advance(coordinator: &Coordinator, now_ms: u64) {
    if !coordinator.logs_operations() {
        return;
    }
    let sessions = &coordinator.sessions;
    let changes = coordinator.state(|state| {
        plan_bookings(state, &sessions.liveness(), now_ms, |agent| sessions.location(agent))
    });
    for change in changes {
        let entry = coordinator.operation_entry(Operation::Booking(change));
        match coordinator.propose_entry(&entry).await {
            Ok(_) => {}
            Err(Error::Refused(refusal)) => {
                tracing::debug!(%refusal, "a planned start is obsolete");
            }
            Err(error) => {
                return tracing::warn!(%error, "a change of a booking did not reach the log");
            }
        }
    }
}
