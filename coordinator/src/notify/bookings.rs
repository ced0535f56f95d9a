//! Notifications about the start and the end of bookings, for the receivers of the whole fleet.

use fleetune_scheduler::state::bookings::booking::Booking;
use fleetune_shared::format_duration;

use super::message::{Kind, Message, message};
use super::{AGE_MS_MAX, Notifier};
use crate::coordinator::Coordinator;

impl Notifier {
    /// Notifies about bookings that have started or ended.
    pub(crate) fn check_bookings(&mut self, coordinator: &Coordinator) {
        if coordinator.is_isolated || self.targets.is_empty() {
            return;
        }
        let since_ms = coordinator.clock.now_ms().saturating_sub(AGE_MS_MAX);
        let is_recent = |booking: &&Booking| changed_ms(booking).is_some_and(|ms| ms >= since_ms);
        coordinator.state(|state| {
            let ended = state.ended_bookings().take_while(is_recent);
            for booking in ended.chain(state.open_bookings().filter(is_recent)) {
                let key = format!("booking {} {}", booking.request_id.0, booking.phase().as_str());
                self.notify(None, &key, || Some((about(booking)?, None)));
            }
        });
    }
}

/// Returns the time of a booking's end, or else of its start.
fn changed_ms(booking: &Booking) -> Option<u64> {
    booking.end.as_ref().map(|(ms, _)| *ms).or(booking.grant.as_ref().map(|it| it.since_ms))
}

/// Describes the end of a booking, or else its start.
fn about(booking: &Booking) -> Option<Message> {
    let Booking { id, asked, grant, end, .. } = booking;
    let of = if asked.user.is_empty() { String::new() } else { format!(" of {}", asked.user) };
    let on = grant.as_ref().map(|it| format!(" on {}", it.agent)).unwrap_or_default();
    let text = match (end, grant) {
        (Some((_, ending)), Some(_)) => {
            format!("booking {id}{of}{on} has ended: {ending}; its programs must leave the GPU")
        }
        (Some((_, ending)), None) => format!("booking {id}{of} will not start: {ending}"),
        (None, Some(_)) => {
            format!("booking {id}{of} has started{on}, for {}", format_duration(asked.duration_ms))
        }
        (None, None) => return None,
    };
    Some(message(Kind::Booking, id.to_string(), "", &asked.user, booking.phase().as_str(), text))
}
