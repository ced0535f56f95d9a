//! Facts about bookings that hold after every entry.

use std::collections::BTreeSet;

use fleetune_shared::booking::BookingPhase;

use crate::state::State;

/// Checks the invariants of bookings, for simulations and tests.
///
/// # Errors
/// The first one that does not hold.
pub fn check_bookings(state: &State) -> Result<(), String> {
    let bookings = &state.bookings;
    let waiting = bookings.waiting.values().map(|it| (it, BookingPhase::Waiting));
    let active = bookings.active.values().map(|it| (it, BookingPhase::Active));
    let ended = bookings.ended.iter().map(|it| (it, BookingPhase::Ended));
    let mut ids = BTreeSet::new();
    let mut requests = BTreeSet::new();
    for (booking, phase) in waiting.chain(active).chain(ended) {
        let id = booking.id;
        if booking.phase() != phase {
            return Err(format!("booking {id} is kept as {}: {booking:?}", phase.as_str()));
        }
        if id.0 > bookings.last || !ids.insert(id) || !requests.insert(&booking.request_id) {
            return Err(format!("the number or the request of booking {id} is not its own"));
        }
    }
    for (booking, grant) in state.grants() {
        let fault = match state.agent(&grant.agent) {
            None => "does not exist",
            Some(agent) if !agent.present => "is lost",
            Some(agent) if agent.paused => "is paused",
            Some(agent) if agent.allocations.jobs() > 0 => "has a job",
            Some(_) if state.is_temporary(&grant.agent) => "is temporary",
            Some(_) if state.booking_on(&grant.agent) != Some(booking) => "has another booking",
            Some(_) if grant.since_ms > state.clock_ms => "is booked from a time in the future",
            Some(_) => continue,
        };
        return Err(format!("agent `{}` of booking {} {fault}", grant.agent, booking.id));
    }
    Ok(())
}
