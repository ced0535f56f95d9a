//! Rules that the leader applies to bookings: which are admitted, which GPUs suit one, and when one
//! ends.

use fleetune_shared::booking::{BOOKABLE_LABEL, BookingRequest};
use fleetune_shared::{Annotation, Availability, OwnerActivity, format_duration};

use super::booking::{Booking, BookingEnding};
use crate::state::{Agent, State};

/// Longest booking, for a user without a lower limit of hours.
pub const BOOKING_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// Maximum number of waiting bookings of one user. Each can keep jobs from a GPU.
pub const WAITING_BOOKINGS_MAX: usize = 16;

/// Checks a request against the limits of its user and the GPUs of the fleet.
///
/// # Errors
/// The reason and its remedy, if no GPU could ever meet the request or a limit forbids it.
pub fn admit_booking(state: &State, asked: &BookingRequest) -> Result<(), String> {
    let BookingRequest { user, duration_ms, priority, note, .. } = asked;
    Annotation::new(Vec::new(), note.clone()).check().map_err(|why| why.to_string())?;
    let duration = format_duration(*duration_ms);
    if !(1..=BOOKING_MS_MAX).contains(duration_ms) {
        let max = format_duration(BOOKING_MS_MAX);
        return Err(format!("a booking of {duration}, expected more than 0 s and at most {max}"));
    }
    if let Some(max) = state.limits_of(user).job_ms_max.filter(|max| max < duration_ms) {
        return Err(format!(
            "a booking of {duration} is above its user's limit of {}; book a shorter time, or an \
             admin raises --max-hours with `fleetune limits set`",
            format_duration(max)
        ));
    }
    state.require_priority(user, *priority, "the booking").map_err(|why| why.to_string())?;
    if state.waiting_bookings().filter(|it| it.asked.user == *user).count() >= WAITING_BOOKINGS_MAX
    {
        return Err(format!(
            "its user has {WAITING_BOOKINGS_MAX} waiting bookings, which is the limit; `fleetune \
             booking cancel ID` ends one"
        ));
    }
    if state.agents().any(|agent| state.may_book(asked, agent)) {
        return Ok(());
    }
    Err(refusal(state, asked))
}

/// Explains why no GPU suits a request, by the named agent or else the largest bookable GPU.
fn refusal(state: &State, asked: &BookingRequest) -> String {
    let nearest = match &asked.agent {
        Some(name) => state.agent(name),
        None => {
            let bookable = state.agents().filter(|agent| state.is_bookable(agent));
            bookable.max_by_key(|agent| agent.offer.gpu.vram_bytes_total)
        }
    };
    let allow = format!("allows bookings with `fleetune agent --label {BOOKABLE_LABEL}`");
    let Some(agent) = nearest else {
        return match &asked.agent {
            Some(name) => {
                format!("agent `{name}` does not exist; `fleetune agent list` lists those that do")
            }
            None => format!("no GPU of the fleet can be booked; an owner {allow}"),
        };
    };
    let why = if state.is_temporary(&agent.name) {
        "is a temporary agent, which is never booked".to_owned()
    } else if !state.is_bookable(agent) {
        format!("is not bookable; its owner {allow}")
    } else if let Some(unmet) = asked.requirements.unmet(&agent.offer) {
        unmet.replace("the job asks", "the booking asks")
    } else {
        let total = agent.offer.gpu.vram_bytes_total;
        format!("has {total}, the booking asks for {}", asked.vram_bytes)
    };
    format!("no bookable GPU meets the request: `{}` {why}", agent.name)
}

/// Returns whether a booking must give way. Programs and load may be the booker's own, so they are
/// all that evicts jobs and ends no booking.
fn ends_booking(availability: &Availability) -> bool {
    match availability {
        Availability::Owner { activity, .. } => *activity == OwnerActivity::Input,
        other => other.evicts_jobs(),
    }
}

/// Returns whether other programs leave the memory that a request asks for.
pub(crate) fn has_free_memory(asked: &BookingRequest, agent: &Agent) -> bool {
    let offer = &agent.offer;
    asked.vram_bytes.0 <= offer.gpu.vram_bytes_total.0.saturating_sub(offer.vram_bytes_foreign.0)
}

impl State {
    /// Returns whether an agent's owner allows bookings, and the agent will stay.
    pub(crate) fn is_bookable(&self, agent: &Agent) -> bool {
        agent.offer.labels.contains(BOOKABLE_LABEL) && !self.is_temporary(&agent.name)
    }

    /// Returns whether an agent's GPU meets a request once it is free.
    pub(crate) fn may_book(&self, asked: &BookingRequest, agent: &Agent) -> bool {
        self.is_bookable(agent)
            && asked.agent.as_ref().is_none_or(|name| *name == agent.name)
            && asked.vram_bytes <= agent.offer.gpu.vram_bytes_total
            && asked.requirements.unmet(&agent.offer).is_none()
    }

    /// Returns whether a booking could start on an agent's GPU now if that had no jobs.
    pub(crate) fn could_book(&self, asked: &BookingRequest, agent: &Agent, now_ms: u64) -> bool {
        agent.accepts_jobs(now_ms) && self.may_book(asked, agent) && has_free_memory(asked, agent)
    }

    /// Returns the priority that counts: the requested one, or its user's limit if that is lower.
    pub(crate) fn booking_priority(&self, booking: &Booking) -> i32 {
        let max = self.limits_of(&booking.asked.user).priority_max;
        booking.asked.priority.min(max.unwrap_or(i32::MAX))
    }

    /// Returns the duration that counts: the requested one, or its user's limit if that is lower.
    pub(crate) fn booking_ms(&self, booking: &Booking) -> u64 {
        let max = self.limits_of(&booking.asked.user).job_ms_max;
        booking.asked.duration_ms.min(max.unwrap_or(u64::MAX))
    }

    /// Returns when the time of a booking is over; `None` before its start.
    pub(crate) fn booking_end_ms(&self, booking: &Booking) -> Option<u64> {
        Some(booking.grant.as_ref()?.since_ms.saturating_add(self.booking_ms(booking)))
    }

    /// Returns why an active booking must end now. It ends without a decision when its agent is
    /// lost, paused, or becomes temporary.
    pub(crate) fn due_ending(&self, booking: &Booking, now_ms: u64) -> Option<BookingEnding> {
        if self.booking_end_ms(booking)? <= now_ms {
            let is_whole = self.booking_ms(booking) == booking.asked.duration_ms;
            return Some(if is_whole { BookingEnding::Expired } else { BookingEnding::TimeLimit });
        }
        let grant = booking.grant.as_ref()?;
        let agent = self.agent(&grant.agent)?;
        if !self.is_bookable(agent) {
            return Some(BookingEnding::Withdrawn);
        }
        if agent.offer.gpu.name != grant.gpu.name {
            return Some(BookingEnding::Unavailable("its agent has another GPU now".into()));
        }
        let availability = agent.owner_availability();
        if !ends_booking(availability) {
            return None;
        }
        availability.reason(now_ms).map(BookingEnding::Unavailable)
    }
}
