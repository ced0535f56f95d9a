//! Bookings of whole GPUs. ADR 56 has the reasons.
//!
//! ```text
//!   request ──▶ waiting ──its turn, a GPU without jobs──▶ active ──▶ ended
//!                  └──────────────────────────────────────────────────▲
//! ```
//!
//! `rules` has what the leader decides. This file only checks and stores it.

pub mod booking;
pub mod invariants;
pub mod rules;

use fleetune_shared::booking::{BookingId, BookingRequest, GpuLocation};
use fleetune_shared::{AgentName, RequestId};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use crate::state::accounting::ledger::Account;
use crate::state::accounting::usage::reservation_usage;
use crate::state::effect::{Outcome, done};
use crate::state::{Effect, Refusal, State};
use booking::{Booking, BookingChange, BookingEnding, BookingGrant};

/// Number of ended bookings that are kept. Members apply it to entries of the log, so another value
/// needs a new protocol number.
pub const ENDED_BOOKINGS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct Bookings {
    /// Highest number assigned so far.
    last: u64,
    waiting: OrdMap<BookingId, Booking>,
    active: OrdMap<AgentName, Booking>,
    /// In the order of their ends.
    ended: Vector<Booking>,
}

impl Bookings {
    /// Returns whether the fleet has never had one.
    pub(in crate::state) fn is_empty(&self) -> bool {
        self.last == 0
    }

    pub(in crate::state) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Shifts the times of open bookings, after the clock was set.
    pub(in crate::state) fn move_times(&mut self, moved: impl Fn(u64) -> u64) {
        let shifted = |mut booking: Booking| {
            booking.requested_ms = moved(booking.requested_ms);
            if let Some(grant) = &mut booking.grant {
                grant.since_ms = moved(grant.since_ms);
            }
            booking
        };
        let Self { waiting, active, .. } = self;
        *waiting = std::mem::take(waiting).into_iter().map(|(id, it)| (id, shifted(it))).collect();
        *active = std::mem::take(active).into_iter().map(|(on, it)| (on, shifted(it))).collect();
    }

    /// Returns for how long each active booking has lasted at `now_ms`.
    pub(in crate::state) fn elapsed_ms(&self, now_ms: u64) -> Vec<(AgentName, u64)> {
        let grants = self.active.values().filter_map(|booking| booking.grant.as_ref());
        grants.map(|it| (it.agent.clone(), now_ms.saturating_sub(it.since_ms))).collect()
    }

    /// Makes active bookings have lasted as long at `now_ms` as [`Self::elapsed_ms`] has said.
    pub(in crate::state) fn restore_elapsed(
        &mut self,
        elapsed: Vec<(AgentName, u64)>,
        now_ms: u64,
    ) {
        for (agent, ms) in elapsed {
            if let Some(grant) = self.active.get_mut(&agent).and_then(|it| it.grant.as_mut()) {
                grant.since_ms = now_ms.saturating_sub(ms);
            }
        }
    }
}

impl BookingGrant {
    pub(in crate::state) fn account(&self, user: &str) -> Account {
        Account(self.agent.clone(), Some(user.to_owned()), self.gpu.device)
    }
}

impl State {
    /// Returns the active booking of an agent's GPU.
    pub fn booking_on(&self, agent: &AgentName) -> Option<&Booking> {
        self.bookings.active.get(agent)
    }

    /// Returns the active bookings by agent, and then the waiting ones by number.
    pub fn open_bookings(&self) -> impl Iterator<Item = &Booking> {
        self.bookings.active.values().chain(self.waiting_bookings())
    }

    /// Returns the ended bookings that are kept, the last to end first.
    pub fn ended_bookings(&self) -> impl Iterator<Item = &Booking> {
        self.bookings.ended.iter().rev()
    }

    /// Returns the open bookings, and then the ended ones.
    pub fn all_bookings(&self) -> impl Iterator<Item = &Booking> {
        self.open_bookings().chain(self.ended_bookings())
    }

    /// Returns a booking that is open, or ended and still kept.
    pub fn booking(&self, id: BookingId) -> Option<&Booking> {
        self.all_bookings().find(|booking| booking.id == id)
    }

    /// Returns the booking that a request has made.
    pub fn booking_of_request(&self, request: &RequestId) -> Option<&Booking> {
        self.all_bookings().find(|booking| booking.request_id == *request)
    }
}

/// Reading of bookings, for this crate.
impl State {
    pub(crate) fn waiting_bookings(&self) -> impl Iterator<Item = &Booking> {
        self.bookings.waiting.values()
    }

    pub(crate) fn has_waiting_bookings(&self) -> bool {
        !self.bookings.waiting.is_empty()
    }

    /// Returns the active bookings with their GPUs.
    pub(crate) fn grants(&self) -> impl Iterator<Item = (&Booking, &BookingGrant)> {
        self.bookings.active.values().filter_map(|it| Some((it, it.grant.as_ref()?)))
    }

    /// Returns the GPUs that a user has booked.
    pub(crate) fn grants_of(&self, user: &str) -> impl Iterator<Item = &BookingGrant> {
        self.grants().filter(move |(it, _)| it.asked.user == user).map(|(_, grant)| grant)
    }
}

/// Transitions.
impl State {
    pub(in crate::state) fn change_bookings(&mut self, change: BookingChange) -> Outcome {
        match change {
            BookingChange::Request { request_id, asked } => self.add_booking(request_id, *asked),
            BookingChange::Start { booking, agent, location } => {
                self.start_booking(booking, agent, location)?;
            }
            BookingChange::End { booking, ending } => self.end_booking(booking, ending),
        }
        done(vec![Effect::Replan])
    }

    fn add_booking(&mut self, request_id: RequestId, asked: BookingRequest) {
        if self.booking_of_request(&request_id).is_some() {
            return;
        }
        self.bookings.last += 1;
        let id = BookingId(self.bookings.last);
        let booking = Booking {
            id,
            request_id,
            asked,
            after_job: self.last_job(),
            requested_ms: self.clock_ms,
            grant: None,
            end: None,
        };
        self.bookings.waiting.insert(id, booking);
    }

    fn start_booking(
        &mut self,
        id: BookingId,
        name: AgentName,
        location: Option<GpuLocation>,
    ) -> Result<(), Refusal> {
        let refusal = |why: &str| Refusal::Limit(format!("booking {id} cannot start: {why}"));
        let agent = self.agent(&name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        let booking = self.bookings.waiting.get(&id).ok_or_else(|| refusal("it does not wait"))?;
        if !agent.is_schedulable() || !agent.owner_availability().is_available() {
            return Err(refusal("the GPU is unavailable"));
        }
        if self.is_temporary(&name) {
            return Err(refusal("the agent is temporary"));
        }
        if agent.allocations.jobs() > 0 || self.booking_on(&name).is_some() {
            return Err(refusal("the GPU is taken"));
        }
        if self.is_user_at_gpu_limit(&booking.asked.user) {
            return Err(refusal("its user is at the limit of GPUs"));
        }
        let gpu = agent.offer.gpu.clone();
        let grant = BookingGrant { agent: name.clone(), gpu, location, since_ms: self.clock_ms };
        let booking = Booking { grant: Some(grant), ..booking.clone() };
        self.bookings.waiting.remove(&id);
        self.bookings.active.insert(name, booking);
        Ok(())
    }

    fn end_booking(&mut self, id: BookingId, ending: BookingEnding) {
        let agent = self.grants().find(|(it, _)| it.id == id).map(|(_, it)| it.agent.clone());
        if let Some(agent) = agent {
            self.end_booking_on(&agent, ending);
        } else if let Some(booking) = self.bookings.waiting.remove(&id) {
            self.keep_ended(booking, ending);
        }
    }

    /// Ends the booking of an agent's GPU, if it has one, and adds its time to its user's usage.
    pub(in crate::state) fn end_booking_on(&mut self, agent: &AgentName, ending: BookingEnding) {
        let Some(booking) = self.bookings.active.remove(agent) else { return };
        if let Some(grant) = &booking.grant {
            let user = &booking.asked.user;
            let until_ms = booking.used_until_ms(grant, self.clock_ms);
            self.ledger.add_span(&grant.account(user), grant.since_ms, until_ms);
            let had = reservation_usage(grant.gpu.vram_bytes_total.0, grant.since_ms, until_ms);
            let usage = self.usages.entry(user.clone()).or_default();
            *usage = usage.plus(had, self.clock_ms);
        }
        self.keep_ended(booking, ending);
    }

    fn keep_ended(&mut self, booking: Booking, ending: BookingEnding) {
        self.bookings.ended.push_back(Booking { end: Some((self.clock_ms, ending)), ..booking });
        if self.bookings.ended.len() > ENDED_BOOKINGS_MAX {
            self.bookings.ended.pop_front();
        }
    }
}
