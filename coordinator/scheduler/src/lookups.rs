//! Questions to the state that Fleetune's other crates ask, but that are not offered.

use fleetune_shared::internal::BookingId;
use fleetune_shared::{AgentName, RequestId};

use crate::state::State;
use crate::state::bookings::booking::Booking;

/// The private methods of [`State`] with the same names.
pub trait Lookups {
    /// Returns whether an agent is temporary.
    fn is_temporary(&self, agent: &AgentName) -> bool;
    /// Returns the active booking of an agent's GPU.
    fn booking_on(&self, agent: &AgentName) -> Option<&Booking>;
    /// Returns the active and the waiting bookings.
    fn open_bookings(&self) -> impl Iterator<Item = &Booking>;
    /// Returns the ended bookings that are kept.
    fn ended_bookings(&self) -> impl Iterator<Item = &Booking>;
    /// Returns the open and the ended bookings.
    fn all_bookings(&self) -> impl Iterator<Item = &Booking>;
    /// Returns a booking by its number.
    fn booking(&self, id: BookingId) -> Option<&Booking>;
    /// Returns the booking that a request has made.
    fn booking_of_request(&self, request: &RequestId) -> Option<&Booking>;
}

impl Lookups for State {
    fn is_temporary(&self, agent: &AgentName) -> bool {
        self.is_temporary(agent)
    }

    fn booking_on(&self, agent: &AgentName) -> Option<&Booking> {
        self.booking_on(agent)
    }

    fn open_bookings(&self) -> impl Iterator<Item = &Booking> {
        self.open_bookings()
    }

    fn ended_bookings(&self) -> impl Iterator<Item = &Booking> {
        self.ended_bookings()
    }

    fn all_bookings(&self) -> impl Iterator<Item = &Booking> {
        self.all_bookings()
    }

    fn booking(&self, id: BookingId) -> Option<&Booking> {
        self.booking(id)
    }

    fn booking_of_request(&self, request: &RequestId) -> Option<&Booking> {
        self.booking_of_request(request)
    }
}
