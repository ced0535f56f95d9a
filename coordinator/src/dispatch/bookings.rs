//! Starts and ends of bookings that the leader decides.

use fleetune_scheduler::placement::bookings::plan_bookings;
use fleetune_scheduler::state::Command;

use super::planned::{Proposed, propose};
use crate::coordinator::Coordinator;

/// Proposes the starts and ends that are due.
pub(super) async fn advance(coordinator: &Coordinator, now_ms: u64) {
    let sessions = &coordinator.sessions;
    let changes = coordinator.state(|state| {
        plan_bookings(state, &sessions.liveness(), now_ms, |agent| sessions.location(agent))
    });
    for change in changes {
        let entry = coordinator.entry(Command::Booking(change));
        if propose(coordinator, "a change of a booking", &entry).await == Proposed::NotLogged {
            return;
        }
    }
}
