//! Commands for the users of a shared fleet.

pub(super) mod agents;
pub(super) mod book;
pub(super) mod booking;
pub(super) mod bookings;
pub(super) mod env;
pub(super) mod login;
pub(super) mod usage;
pub(super) mod whoami;
