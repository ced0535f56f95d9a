//! Starts and ends of bookings, which the commands of [`super::plan`] cannot express.

use std::collections::BTreeSet;

use fleetune_shared::AgentName;
use fleetune_shared::booking::{BookingId, GpuLocation};

use super::{Decision, Policy, agents, decisions};
use crate::Liveness;
use crate::state::bookings::booking::{Booking, BookingChange};
use crate::state::{Command, State};

/// Leases of silence that count as a passing fault of an agent, such as a restart.
pub const GRACE_LEASES: u32 = 12;

/// Returns whether a command gives up a booked agent within [`GRACE_LEASES`]. That would end the
/// booking, whose programs need no agent, and the agent has no job that another could continue.
pub(super) fn is_early_loss(
    state: &State,
    liveness: &Liveness,
    policy: Policy,
    command: &Command,
) -> bool {
    let Command::AgentLost { agent, now_ms } = command else { return false };
    state.booking_on(agent).is_some()
        && liveness.silence_ms(agent, *now_ms) <= u64::from(GRACE_LEASES) * policy.lease_ms
}

/// Returns the changes of bookings that the leader should propose next: the ends that are due, or
/// else the starts. [`super::plan`] makes the same round, and so leaves their GPUs free.
#[must_use]
pub fn plan_bookings(
    state: &State,
    liveness: &Liveness,
    now_ms: u64,
    location_of: impl Fn(&AgentName) -> Option<GpuLocation>,
) -> Vec<BookingChange> {
    if state.clock_was_set(now_ms) {
        return Vec::new();
    }
    let end = |booking: &Booking| {
        Some(BookingChange::End { booking: booking.id, ending: state.due_ending(booking, now_ms)? })
    };
    let ends: Vec<_> = state.open_bookings().filter_map(end).collect();
    if !ends.is_empty() || !state.has_waiting_bookings() {
        return ends;
    }
    let start = |decision| match decision {
        Decision::Book { booking, agent, claim } if claim.starts => {
            Some(BookingChange::Start { booking, location: location_of(&agent), agent })
        }
        _ => None,
    };
    decisions(state, &agents(state, liveness), now_ms).into_iter().filter_map(start).collect()
}

/// Returns the waiting bookings that get or hold a GPU in a plan. Only they count for a limit.
pub(crate) fn claiming_bookings(
    state: &State,
    liveness: &Liveness,
    now_ms: u64,
) -> BTreeSet<BookingId> {
    if !state.has_waiting_bookings() {
        return BTreeSet::new();
    }
    let claiming = |decision| match decision {
        Decision::Book { booking, .. } => Some(booking),
        Decision::Place { .. } | Decision::Wait { .. } => None,
    };
    decisions(state, &agents(state, liveness), now_ms).into_iter().filter_map(claiming).collect()
}
