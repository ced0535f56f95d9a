//! Views of bookings, and bookings as reasons why jobs wait.

use fleetune_shared::booking::{BookingPhase, BookingView};
use fleetune_shared::view::{GpuVerdict, Verdict};
use fleetune_shared::{AgentName, format_duration};

use super::ExplainContext;
use crate::Liveness;
use crate::state::bookings::booking::Booking;
use crate::state::bookings::rules::has_free_memory;
use crate::state::{Job, State};

/// Returns the views of bookings, with their private fields. Only a waiting one needs a forecast.
#[must_use]
pub fn booking_views<'b>(
    state: &State,
    liveness: &Liveness,
    bookings: impl IntoIterator<Item = &'b Booking>,
) -> Vec<BookingView> {
    let context = ExplainContext::new(state, liveness);
    bookings.into_iter().map(|booking| context.booking_view(booking)).collect()
}

/// Returns "booking 3 of `ann`".
fn name_of(booking: &Booking) -> String {
    match booking.asked.user.as_str() {
        "" => format!("booking {}", booking.id),
        user => format!("booking {} of `{user}`", booking.id),
    }
}

impl ExplainContext<'_> {
    fn booking_view(&self, booking: &Booking) -> BookingView {
        let grant = booking.grant.as_ref();
        let end = booking.end.as_ref();
        let waits = booking.phase() == BookingPhase::Waiting;
        let expected_start_ms =
            if waits { self.forecast().borrow_mut().booking_start_ms(booking.id) } else { None };
        BookingView {
            id: booking.id,
            user: booking.asked.user.clone(),
            phase: booking.phase(),
            priority: booking.asked.priority,
            duration_ms: booking.asked.duration_ms,
            requested_ms: booking.requested_ms,
            waiting: waits.then(|| self.why_booking_waits(booking, expected_start_ms)),
            expected_start_ms,
            started_ms: grant.map(|it| it.since_ms),
            end_ms: end.map(|(ms, _)| *ms).or_else(|| self.expected_booking_end_ms(booking)),
            end_reason: end.map(|(_, ending)| ending.to_string()),
            agent: grant.map(|it| it.agent.clone()),
            gpu: grant.map(|it| it.gpu.name.clone()),
            vram_bytes: grant.map(|it| it.gpu.vram_bytes_total),
            location: grant.and_then(|it| it.location.clone()),
            note: booking.asked.note.clone(),
            private: false,
        }
    }

    /// Returns when the time of an active booking is over, or its owner's hours if those end first.
    fn expected_booking_end_ms(&self, booking: &Booking) -> Option<u64> {
        let until_ms = self.state.lent_until_ms(&booking.grant.as_ref()?.agent, self.now_ms());
        Some(self.state.booking_end_ms(booking)?.min(until_ms.unwrap_or(u64::MAX)))
    }

    /// Returns why a booking waits. Other users see it, so it quotes nothing of the request.
    fn why_booking_waits(&self, booking: &Booking, expected_start_ms: Option<u64>) -> String {
        let asked = &booking.asked;
        if self.state.is_user_at_gpu_limit(&asked.user) {
            let in_use = self.state.gpus_in_use(&asked.user);
            return format!("its user is at the limit of GPUs, with {in_use} in use");
        }
        if expected_start_ms.is_some_and(|ms| ms <= self.now_ms()) {
            return "about to start".into();
        }
        let mut reasons = Vec::new();
        let mut is_behind = false;
        for agent in self.state.agents().filter(|agent| self.state.may_book(asked, agent)) {
            let name = &agent.name;
            let foreign = agent.offer.vram_bytes_foreign;
            if self.forecast().borrow().claimant(name) == Some(booking.id) {
                return format!("its turn has come, and it waits for the jobs on `{name}` to end");
            } else if !self.liveness.is_online(agent) {
                reasons.push(format!("`{name}` is not connected"));
            } else if agent.draining {
                reasons.push(format!("`{name}` is draining"));
            } else if let Some(why) = self.unavailable_reason(agent) {
                reasons.push(format!("`{name}` is unavailable ({why})"));
            } else if !has_free_memory(asked, agent) {
                reasons.push(format!("others use {foreign} on `{name}`"));
            } else {
                is_behind = true;
            }
        }
        if is_behind {
            return "other jobs or bookings go first".into();
        }
        let none = || "no bookable GPU meets the request any more".into();
        reasons.into_iter().next().unwrap_or_else(none)
    }

    /// Returns who has booked an agent's GPU and for how long, if it is booked.
    pub(super) fn booked_reason(&self, agent: &AgentName) -> Option<String> {
        let booking = self.state.booking_on(agent)?;
        let left_ms = self.expected_booking_end_ms(booking)?.saturating_sub(self.now_ms());
        Some(format!("{} has it for another {}", name_of(booking), format_duration(left_ms)))
    }

    /// Returns the reason of a job that fits a GPU which a booking has claimed.
    pub(super) fn held_reason(&self, job: &Job, gpus: &[GpuVerdict]) -> Option<String> {
        if !self.state.has_waiting_bookings() {
            return None;
        }
        let forecast = self.forecast().borrow();
        if forecast.starts_now(job.id, self.now_ms()) {
            return None;
        }
        gpus.iter().filter(|gpu| gpu.verdict == Verdict::Fits).find_map(|gpu| {
            let booking = self.state.booking(forecast.claimant(&gpu.agent)?)?;
            Some(format!(
                "`{}` is reserved for {}, whose turn has come",
                gpu.agent,
                name_of(booking)
            ))
        })
    }
}
