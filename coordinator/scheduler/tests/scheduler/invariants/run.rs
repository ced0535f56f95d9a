//! One run of events on a fleet, with the leader's decisions and a second count of the time.

use std::collections::BTreeMap;

use fleetune_scheduler::placement::bookings::{GRACE_LEASES, plan_bookings};
use fleetune_scheduler::state::agent_records::needs_records;
use fleetune_scheduler::state::agents::temporary::TemporaryChange;
use fleetune_scheduler::state::bookings::booking::{BookingChange, BookingEnding};
use fleetune_scheduler::state::bookings::invariants::check_bookings;
use fleetune_scheduler::state::bookings::rules::admit_booking;
use fleetune_scheduler::state::log::record_change::RecordChange;
use fleetune_scheduler::state::moves::Move;
use fleetune_scheduler::state::transitions::temporary::expiry;
use fleetune_scheduler::state::{Command, Effect, Health, Report};
use fleetune_shared::booking::{BOOKABLE_LABEL, BookingId, BookingRequest};
use fleetune_shared::{
    AgentName, AnnotationChange, Attempt, Availability, FailureKind, JobId, Offer, OwnerActivity,
    RequestId,
};

use super::events::{AGENTS, DAY, Event, NODE, USERS};
use crate::scenario::{Fleet, LEASE_MS, checkpoint_with, finished, name, needs, offer};

/// Number of times that each notable thing has happened.
pub(super) type Tally = BTreeMap<&'static str, u32>;

/// Measured time of a listed agent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ListedTime {
    pub(super) ms: u64,
    /// Part of it between the allocations of a temporary agent.
    pub(super) gone_ms: u64,
}

pub(super) struct Run<'a> {
    pub(super) fleet: Fleet,
    pub(super) booked_ms: BTreeMap<BookingId, u64>,
    pub(super) listed: BTreeMap<AgentName, ListedTime>,
    /// Last allocation under each name.
    allocations: BTreeMap<usize, u64>,
    tally: &'a mut Tally,
}

/// Returns an offer with the label, which also a temporary agent may have.
fn bookable(gib: f64) -> Offer {
    Offer { labels: [BOOKABLE_LABEL.to_owned()].into(), ..offer(gib) }
}

fn report(what: u8) -> Report {
    let message = String::new();
    match what {
        0 => Report::Started { steps_total: 9 },
        1 => Report::Checkpoint { artifact: checkpoint_with(4, "report.json w") },
        2 => finished(),
        3 => Report::OutOfMemory { message, vram_bytes_peak: None },
        4 => Report::Failed { kind: FailureKind::Machine, message, vram_bytes_peak: None },
        _ => Report::Released { message, vram_bytes_peak: None },
    }
}

impl<'a> Run<'a> {
    /// Starts a run. One that is not timed has no readings of the clock, timings or operations.
    pub(super) fn new(is_timed: bool, agents: &[&str], tally: &'a mut Tally) -> Self {
        let mut fleet = Fleet::new();
        fleet.now_ms = 20_000 * DAY;
        if is_timed {
            fleet.stopwatch = Some((1, 0));
            fleet.version = env!("CARGO_PKG_VERSION");
            fleet.moves = Some(Vec::new());
        }
        fleet.log = Some(Vec::new());
        for agent in agents {
            fleet.join_with(agent, bookable(10.0), &[]);
        }
        let mut run = Self {
            fleet,
            booked_ms: BTreeMap::new(),
            listed: BTreeMap::new(),
            allocations: BTreeMap::new(),
            tally,
        };
        run.settle();
        run
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    /// Returns the moves that have begun, oldest first.
    pub(super) fn moves(&self) -> &[Move] {
        self.fleet.moves.as_deref().unwrap_or_default()
    }

    /// Plays an event, and lets the leader decide until nothing changes.
    pub(super) fn play(&mut self, event: Event) {
        self.apply(event);
        check_bookings(&self.fleet.state).unwrap();
        self.settle();
    }

    fn apply(&mut self, event: Event) {
        let fleet = &mut self.fleet;
        let now_ms = fleet.now_ms;
        match event {
            Event::Submit(gib) => drop(fleet.try_submit(needs(f64::from(gib)))),
            Event::Report { job, attempt, agent, what } => {
                fleet.report(JobId(job), attempt, AGENTS[agent], report(what));
            }
            Event::Progress { agent, what } => {
                let on = name(AGENTS[agent]);
                let first = fleet.state.jobs_on(&on).next().map(|job| (job.id, job.attempt));
                if let Some((job, attempt)) = first {
                    fleet.report(job, attempt.0, AGENTS[agent], report(what));
                }
            }
            Event::Train { agent, steps } => self.train(AGENTS[agent], steps),
            Event::BookedAgentsFail => {
                for agent in AGENTS {
                    if fleet.state.booking_on(&name(agent)).is_some() {
                        fleet.disconnect(agent);
                    }
                }
                self.wait(u64::from(GRACE_LEASES + 1) * LEASE_MS);
            }
            Event::Join { agent, active } => {
                let active: Vec<_> = active.iter().map(|(j, a)| (JobId(*j), Attempt(*a))).collect();
                fleet.join_with(AGENTS[agent], bookable(10.0), &active);
            }
            Event::Vanish(agent) => fleet.disconnect(AGENTS[agent]),
            Event::Cancel(job) => {
                fleet.apply(Command::Cancel { job: JobId(job), now_ms });
            }
            Event::Drain(agent, draining) => {
                fleet.apply(Command::Drain { agent: name(AGENTS[agent]), draining });
            }
            Event::Pause(agent, paused) => {
                fleet.apply(Command::Pause { agent: name(AGENTS[agent]), paused });
            }
            Event::Forget(agent) => {
                fleet.disconnect(AGENTS[agent]);
                fleet.apply(Command::Forget { agent: name(AGENTS[agent]), now_ms });
            }
            Event::Remove(job) => {
                fleet.apply(Command::RemoveJobs { jobs: [JobId(job)].into() });
            }
            Event::Stop(job) => drop(fleet.stop(JobId(job), None)),
            Event::EndStops => fleet.end_stops(&Default::default()),
            Event::Priority(job, priority) => {
                fleet.apply(Command::SetPriority { job: JobId(job), priority });
                let [add, remove] = [priority, priority + 1].map(|tag| vec![format!("p{tag}")]);
                let change = AnnotationChange { add, remove, note: Some("n".into()) };
                // Only a user changes the tags of an ended job, and this test expects none to change.
                if fleet.state.job(JobId(job)).is_some_and(|job| !job.is_final()) {
                    fleet.apply(Command::Annotate { job: JobId(job), change });
                }
            }
            Event::Limit(limits) => fleet.limit(None, limits),
            Event::Wait(ms) => self.wait(ms),
            Event::Book { user, duration_ms, priority } => {
                let user = USERS[user].to_owned();
                self.book(BookingRequest { user, duration_ms, priority, ..Default::default() });
            }
            Event::EndBooking(place) => {
                let chosen = fleet.state.open_bookings().nth(place).map(|it| it.id);
                if let Some(booking) = chosen {
                    let ending = BookingEnding::EndedBy(String::new());
                    self.operate(Command::Booking(BookingChange::End { booking, ending }));
                }
            }
            Event::Owner { agent, what } => {
                let by = |activity| Availability::Owner { activity, available_at_ms: None };
                let availability = match what {
                    0 => by(OwnerActivity::Input),
                    1 => by(OwnerActivity::Load { percent: 90 }),
                    _ => Availability::Available,
                };
                let offer = Offer { availability, ..bookable(10.0) };
                fleet.apply(Command::Offer { agent: name(AGENTS[agent]), offer });
            }
            Event::Allocate { agent, allocation } => self.allocate(agent, allocation),
            Event::Leave(agent) => self.leave(AGENTS[agent]),
            Event::Step { ms, is_new_term } => self.step(ms, is_new_term),
        }
    }

    fn train(&mut self, agent: &str, steps: u64) {
        let Some(job) = self.fleet.state.jobs_on(&name(agent)).next().cloned() else { return };
        let (id, attempt) = (job.id, job.attempt.0);
        self.fleet.report(id, attempt, agent, Report::Started { steps_total: 1_000 });
        self.wait(LEASE_MS);
        let step = job.checkpoint.as_ref().map_or(0, |it| it.step) + steps;
        let artifact = checkpoint_with(step, "report.json w");
        self.fleet.report(id, attempt, agent, Report::Checkpoint { artifact });
        if job.lease().is_some_and(|it| it.preempted_by.is_some()) {
            self.fleet.release(id);
        }
    }

    fn operate(&mut self, operation: Command) {
        self.fleet.apply_now(operation).reply.unwrap();
        check_bookings(&self.fleet.state).unwrap();
    }

    pub(super) fn book(&mut self, asked: BookingRequest) {
        if admit_booking(&self.fleet.state, &asked).is_err() {
            return self.count("a booking is refused");
        }
        let request_id = RequestId(format!("booking-{}", self.fleet.state.all_bookings().count()));
        let change = BookingChange::Request { request_id, asked: asked.into() };
        self.operate(Command::Booking(change));
    }

    /// Lets a temporary agent join. A new allocation must inherit nothing.
    fn allocate(&mut self, agent: usize, allocation: u64) {
        let own = name(AGENTS[agent]);
        let last = self.allocations.insert(agent, allocation);
        let is_new = last != Some(allocation) || !self.fleet.state.is_temporary(&own);
        let gib = if agent == NODE { [4.0, 10.0, 24.0][allocation as usize] } else { 10.0 };
        let before = self.fleet.state.agent(&own).cloned();
        self.fleet.join_in(Some(allocation), AGENTS[agent], bookable(gib), &[]).reply.unwrap();
        if !is_new {
            return;
        }
        let state = &self.fleet.state;
        let now = state.agent(&own).unwrap();
        assert_eq!((now.draining, now.paused), (false, false));
        assert_eq!(now.health, Health::default());
        assert!(state.jobs().all(|job| job.is_final() || !job.avoids.contains_key(&own)));
        let has_other_gpu = before.as_ref().is_some_and(|it| it.offer.gpu != now.offer.gpu);
        assert!(!has_other_gpu || now.allocations.jobs() == 0);
        if has_other_gpu {
            self.count("a name gets another GPU");
        }
        if before.is_some_and(|it| it.draining || it.paused || it.health != Health::default()) {
            self.count("a name had a drain, a pause or a fault");
        }
    }

    /// Lets a connected temporary agent ask to leave, which it may only without a job.
    pub(super) fn leave(&mut self, agent: &str) {
        let own = name(agent);
        let Fleet { state, liveness, .. } = &self.fleet;
        if !state.is_temporary(&own) || !liveness.is_connected(&own) {
            return;
        }
        let joined_ms = state.agent(&own).unwrap().joined_ms;
        let is_idle = state.jobs_on(&own).next().is_none();
        let leave = Command::Temporary(TemporaryChange::Leave { agent: own, joined_ms });
        assert_eq!(self.fleet.apply_now(leave).reply.is_ok(), is_idle);
        if is_idle {
            self.fleet.disconnect(agent);
            self.count("a temporary agent leaves");
        }
    }

    pub(super) fn wait(&mut self, ms: u64) {
        self.charge_bookings(ms);
        let state = &self.fleet.state;
        for agent in state.agents() {
            let time = self.listed.entry(agent.name.clone()).or_default();
            time.ms += ms;
            if !agent.present && state.is_temporary(&agent.name) {
                time.gone_ms += ms;
            }
        }
        self.fleet.wait(ms);
    }

    pub(super) fn step(&mut self, ms: i64, is_new_term: bool) {
        // Time that no entry has recorded would be lost with the term.
        self.fleet.apply(Command::Clock { now_ms: self.fleet.now_ms });
        if self.fleet.state.open_bookings().any(|it| it.grant.is_some()) {
            self.count("the date steps during a booking");
        }
        if is_new_term {
            self.fleet.stopwatch = self.fleet.stopwatch.map(|(id, _)| (id + 1, 0));
        }
        let is_outage = is_new_term && (0..DAY as i64).contains(&ms);
        if is_outage {
            self.charge_bookings(ms.unsigned_abs());
        }
        self.fleet.now_ms = self.fleet.now_ms.saturating_add_signed(ms);
        self.fleet.liveness.move_times(ms);
        self.fleet.apply(Command::Clock { now_ms: self.fleet.now_ms });
    }

    fn charge_bookings(&mut self, ms: u64) {
        for booking in self.fleet.state.open_bookings().filter(|it| it.grant.is_some()) {
            let used_ms = self.booked_ms.entry(booking.id).or_default();
            *used_ms = (*used_ms + ms).min(booking.asked.duration_ms);
        }
    }

    /// Plans jobs first, so that a plan which took a booking's GPU would show. Returns the effects.
    pub(super) fn settle(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        let present = |fleet: &Fleet| {
            let agents = fleet.state.agents();
            agents.filter(|it| it.present && fleet.state.is_temporary(&it.name)).count()
        };
        loop {
            let before = present(&self.fleet);
            effects.extend(self.fleet.settle());
            if present(&self.fleet) < before {
                self.count("a temporary agent is lost");
            }
            let operations = self.due_operations();
            if operations.is_empty() {
                break;
            }
            for operation in operations {
                if matches!(operation, Command::Temporary(_)) {
                    self.count("a temporary agent expires");
                }
                self.operate(operation);
            }
        }
        for agent in AGENTS {
            if self.fleet.state.agent(&name(agent)).is_some_and(|it| it.draining || it.paused) {
                self.leave(agent);
            }
        }
        let state = &self.fleet.state;
        self.listed.retain(|agent, _| state.agent(agent).is_some());
        effects
    }

    fn due_operations(&self) -> Vec<Command> {
        let Fleet { state, liveness, now_ms, stopwatch, .. } = &self.fleet;
        if stopwatch.is_none() {
            return Vec::new();
        }
        let changes = plan_bookings(state, liveness, *now_ms, |_| None);
        let records = needs_records(state).then_some(Command::AgentRecords(RecordChange::Begin));
        changes.into_iter().map(Command::Booking).chain(records).chain(expiry(state)).collect()
    }
}
