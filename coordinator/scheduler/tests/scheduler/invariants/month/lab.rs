//! The machines of a lab, which follow the agenda and the leader's effects.

use std::collections::BTreeMap;

use fleetune_scheduler::documented_limits::RETRY_MS;
use fleetune_scheduler::state::moves::MoveCause;
use fleetune_scheduler::state::speed::relative_speed;
use fleetune_scheduler::state::{Command, Effect, Health, Report, State, StopReason};
use fleetune_shared::booking::BookingRequest;
use fleetune_shared::{AgentName, JobId, JobSpec};

use super::agenda::{Agenda, DESKS, DrawnJob, HUGE_GIB, Incident, STEP_MS, Scorer};
use super::card::{Card, START_MS, Trainer, saved_step};
use super::cluster::{Allocation, BAD_NODE, Cluster};
use crate::invariants::events::{DAY, HOUR, USERS};
use crate::invariants::run::{Run, Tally};
use crate::scenario::{Fleet, LEASE_MS, asks, is_queued, name};

/// Conditions of a month.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Conditions {
    /// Machines and the leader fail, also during moves.
    Outages,
    /// There are no outages, and no job needs the cluster. The same seed gives the same events in
    /// this and the next two.
    MeasuredSpeeds,
    /// The leader also knows the true speed of every card at every moment.
    KnownSpeeds,
    /// The leader takes all cards for equally fast.
    EqualSpeeds,
}

pub(super) struct Lab<'a> {
    conditions: Conditions,
    drawn: BTreeMap<JobId, DrawnJob>,
    pub(super) run: Run<'a>,
    agenda: Agenda,
    cards: BTreeMap<AgentName, Card>,
    cluster: Cluster,
    /// Steps that trainers had reached when they yielded, until their jobs start again.
    yielded_at: BTreeMap<JobId, u64>,
}

impl<'a> Lab<'a> {
    /// Begins a month. One with outages begins with a job that has only the bad node.
    pub(super) fn new(seed: u64, conditions: Conditions, tally: &'a mut Tally) -> Self {
        let run = Run::new(true, &[], tally);
        let mut agenda = Agenda::new(seed, run.fleet.now_ms);
        let cluster = Cluster::new(&mut agenda);
        let (drawn, cards, yielded_at) = Default::default();
        let mut lab = Self { conditions, drawn, run, agenda, cards, cluster, yielded_at };
        for (desk, gib) in DESKS {
            let step_ms = lab.agenda.draw(STEP_MS);
            lab.cards.insert(name(desk), Card { gib, step_ms, ..Card::default() });
            lab.join(&name(desk));
        }
        if conditions == Conditions::Outages {
            lab.allocate(BAD_NODE);
            let first = lab.agenda.draw_job(HUGE_GIB);
            lab.submit(first);
        } else {
            lab.agenda.remove_outages();
            lab.cluster.opens_ms = u64::MAX;
        }
        lab.lead();
        lab
    }

    /// Returns the time of the next event, if anything is left to happen.
    pub(super) fn next_ms(&self) -> Option<u64> {
        let reports = self.heard_trainers().map(|(_, trainer)| trainer.due_ms);
        let ends = self.cluster.allocations.values().map(Allocation::end_ms);
        reports.chain(ends).chain(self.agenda.next_ms()).chain(self.next_tick_ms()).min()
    }

    /// Returns the next time at which a decision may change although nothing has happened.
    fn next_tick_ms(&self) -> Option<u64> {
        let Fleet { state, liveness, now_ms, .. } = &self.run.fleet;
        let mut times: Vec<u64> = Vec::new();
        for job in state.jobs().filter(|job| is_queued(job)) {
            times.extend([job.retry_ms, self.cluster.opens_ms, now_ms + 3 * HOUR]);
        }
        for job in state.jobs().filter(|job| job.is_running()) {
            // It may move from then on.
            times.extend(job.progress.map(|it| it.began.1 + 6 * START_MS));
        }
        for agent in state.agents().filter(|it| it.present) {
            times.extend(agent.availability(*now_ms).available_at_ms());
            times.extend((!liveness.is_connected(&agent.name)).then_some(now_ms + 4 * LEASE_MS));
        }
        for booking in state.open_bookings() {
            times.extend(booking.grant.as_ref().map(|it| it.since_ms + booking.asked.duration_ms));
        }
        times.into_iter().filter(|ms| *ms > *now_ms).min()
    }

    fn heard_trainers(&self) -> impl Iterator<Item = (&AgentName, Trainer)> {
        let connected = self.run.fleet.liveness.connected.iter();
        connected.filter_map(|agent| Some((agent, self.cards[agent].trainer?)))
    }

    /// Plays all that is due at `at_ms`, or was during an outage of the leader.
    pub(super) fn advance(&mut self, at_ms: u64) {
        let ms = at_ms.saturating_sub(self.run.fleet.now_ms);
        self.run.wait(ms);
        while let Some(incident) = self.agenda.pop_due(self.run.fleet.now_ms) {
            self.play(incident);
        }
        let now_ms = self.run.fleet.now_ms;
        let due = self.heard_trainers().filter(|(_, trainer)| trainer.due_ms <= now_ms);
        let due: Vec<_> = due.map(|(agent, trainer)| (agent.clone(), trainer)).collect();
        for (agent, trainer) in due {
            self.report(&agent, trainer);
        }
        self.end_allocations();
        self.lead();
        if let Some(node) = self.cluster.wanted_node(&self.run.fleet, &mut self.agenda) {
            self.allocate(node);
            self.lead();
        }
        if self.cluster.opens_ms > now_ms + DAY && self.run.fleet.state.jobs().any(is_queued) {
            self.run.count("a job waits in an outage of days");
        }
    }

    fn play(&mut self, incident: Incident) {
        let now_ms = self.run.fleet.now_ms;
        match incident {
            Incident::Submit(job) => self.submit(job),
            Incident::Book { ms } => {
                let (user, duration_ms) = (USERS[1].to_owned(), ms);
                self.run.book(BookingRequest { user, duration_ms, ..Default::default() });
            }
            Incident::NewSpeed { desk, step_ms } => {
                self.card(&name(desk)).step_ms = step_ms;
                let state = &self.run.fleet.state;
                if relative_speed(state, state.agent(&name(desk)).unwrap()).is_some() {
                    self.run.count("a measured card changes its speed");
                }
            }
            Incident::Owner { desk, is_there } => {
                let agent = name(desk);
                let card = self.cards.get_mut(&agent).unwrap();
                card.has_owner = is_there;
                if is_there && let Some(trainer) = &mut card.trainer {
                    trainer.ask_to_yield(now_ms);
                    self.run.count("an owner evicts a job");
                }
                if self.run.fleet.liveness.is_connected(&agent) {
                    let command = Command::Offer { agent, offer: card.offer() };
                    self.run.fleet.apply(command).reply.unwrap();
                }
            }
            Incident::Cut { desk, has_power } => {
                self.run.fleet.disconnect(desk);
                if !has_power && self.card(&name(desk)).trainer.take().is_some() {
                    self.run.count("a power cut ends an attempt");
                }
            }
            Incident::Return(desk) => self.join(&name(desk)),
            Incident::ClusterOutage { ms } => self.cluster.fail(now_ms, ms),
            Incident::LeaderOutage { ms } => self.replace_leader(ms),
        }
    }

    fn card(&mut self, agent: &AgentName) -> &mut Card {
        self.cards.get_mut(agent).unwrap()
    }

    fn submit(&mut self, job: DrawnJob) {
        // A week after its last allocation, the fleet refuses a job that needs the cluster.
        let state = &self.run.fleet.state;
        let knows_cluster = state.agents().any(|it| state.is_temporary(&it.name));
        let gib = if knows_cluster { job.gib } else { job.gib.min(18.0) };
        let mut keys = format!("max_steps: {}", job.steps);
        if let Scorer::Reward { ms } = job.scorer {
            keys += &format!("\ntask: grpo\nrewards: [{{expression: '1', name: takes_{ms}}}]");
        }
        let spec =
            JobSpec { user: job.user.to_owned(), priority: job.priority, ..asks(gib, &keys) };
        self.drawn.insert(self.run.fleet.submit(spec), job);
    }

    fn join(&mut self, agent: &AgentName) {
        let (card, allocation) = (&self.cards[agent], self.cluster.allocations.get(agent));
        let active: Vec<_> = card.trainer.iter().map(|it| (it.job, it.attempt)).collect();
        self.run.fleet.machine = allocation.map(|it| format!("node{}", it.node));
        let number = allocation.map(|it| it.number);
        let applied = self.run.fleet.join_in(number, agent.as_str(), card.offer(), &active);
        applied.reply.unwrap();
        self.execute(applied.effects);
    }

    fn allocate(&mut self, node: usize) {
        let (agent, card) = self.cluster.allocate(node, self.run.fleet.now_ms, &mut self.agenda);
        self.cards.insert(agent.clone(), card);
        self.join(&agent);
        let has_faults = self.run.fleet.state.agent(&agent).unwrap().health != Health::default();
        if node == BAD_NODE && has_faults {
            self.run.count("the bad node returns with its faults");
        }
    }

    fn end_allocations(&mut self) {
        let now_ms = self.run.fleet.now_ms;
        self.cluster.allocations.retain(|agent, allocation| {
            if allocation.end_ms() > now_ms {
                return true;
            }
            if allocation.limit_ms > now_ms {
                self.run.leave(agent.as_str());
            }
            self.run.fleet.disconnect(agent.as_str());
            if self.cards.remove(agent).unwrap().trainer.is_some() {
                self.run.count("the cluster ends an attempt");
            }
            false
        });
    }

    /// Lets the next leader begin from a snapshot, after `ms` in which the trainers have gone on.
    fn replace_leader(&mut self, ms: u64) {
        let trainers: Vec<Trainer> = self.heard_trainers().map(|it| it.1).collect();
        if !trainers.is_empty() {
            self.run.count("the leader fails while jobs run");
        }
        let is_moving = |own: &Trainer| {
            self.run.moves().iter().any(|it| (it.job, it.attempt) == (own.job, own.attempt))
        };
        if trainers.iter().any(is_moving) {
            self.run.count("the leader fails during a move");
        }
        let snapshot = serde_json::to_vec(&self.run.fleet.state).unwrap();
        self.run.fleet.state = serde_json::from_slice::<State>(&snapshot).unwrap();
        self.run.step(ms as i64, true);
        self.run.fleet.liveness.leader_since_ms = self.run.fleet.now_ms;
        for agent in std::mem::take(&mut self.run.fleet.liveness.connected) {
            self.join(&agent);
        }
    }

    fn report(&mut self, agent: &AgentName, trainer: Trainer) {
        let (id, now_ms) = (trainer.job, self.run.fleet.now_ms);
        let retries = |fleet: &Fleet| (fleet.job(id).machine_failures, fleet.job(id).retry_ms);
        trainer.report_steps(self.run.fleet.step_rates(id), now_ms);
        for report in self.card(agent).reports(now_ms) {
            let before = retries(&self.run.fleet);
            let yields = matches!(report, Report::Released { .. });
            self.run.fleet.report(id, trainer.attempt.0, agent.as_str(), report).reply.unwrap();
            if yields {
                assert_eq!(retries(&self.run.fleet), before, "job {id} has used a retry to yield");
                self.yielded_at.insert(id, trainer.step(now_ms));
            }
        }
    }

    /// Lets the leader decide, and the agents obey.
    fn lead(&mut self) {
        let (known, now_ms) = (self.run.moves().len(), self.run.fleet.now_ms);
        self.run.fleet.known_speeds = self.known_speeds();
        let effects = self.run.settle();
        self.execute(effects);
        for begun in &self.run.moves()[known..] {
            if self.conditions == Conditions::Outages {
                self.agenda.disturb_move(now_ms, [begun.from.as_str(), begun.to.as_str()]);
            }
            if matches!(begun.cause, MoveCause::Speed { .. }) {
                let began_ms = self.run.fleet.job(begun.job).progress.unwrap().began.1;
                assert!(now_ms - began_ms >= 5 * START_MS, "{begun:?} comes too early");
            }
        }
        for (agent, allocation) in &mut self.cluster.allocations {
            allocation.watch(self.cards[agent].trainer.is_none(), now_ms);
        }
    }

    /// Returns the speeds that the leader is told.
    fn known_speeds(&self) -> Option<BTreeMap<AgentName, f64>> {
        let fastest_ms = self.cards.values().map(|it| it.step_ms).min()? as f64;
        let speed_of = |card: &Card| match self.conditions {
            Conditions::Outages | Conditions::MeasuredSpeeds => None,
            Conditions::KnownSpeeds => Some(fastest_ms / card.step_ms as f64),
            Conditions::EqualSpeeds => Some(1.0),
        };
        self.cards.iter().map(|(agent, card)| Some((agent.clone(), speed_of(card)?))).collect()
    }

    fn execute(&mut self, effects: Vec<Effect>) {
        let now_ms = self.run.fleet.now_ms;
        for effect in effects {
            match effect {
                Effect::Start { agent, job, .. } => self.start(&agent, job),
                Effect::Stop { agent, reason: StopReason::Yield, .. } => {
                    self.card(&agent).trainer.as_mut().unwrap().ask_to_yield(now_ms);
                }
                Effect::Stop { agent, reason, .. } => {
                    assert_eq!(reason, StopReason::Fenced);
                    self.card(&agent).trainer = None;
                    self.run.count("an attempt is fenced");
                }
                _ => {}
            }
        }
    }

    fn start(&mut self, agent: &AgentName, id: JobId) {
        let job = self.run.fleet.job(id);
        self.cards.get_mut(agent).unwrap().start(job, self.drawn[&id], self.run.fleet.now_ms);
        if let Some(step) = self.yielded_at.remove(&id) {
            assert_eq!(saved_step(job), step, "job {id} has lost steps by yielding");
        }
        let last = self.run.moves().iter().rfind(|it| it.job == id);
        let arrives = last.is_some_and(|it| it.to == *agent && it.attempt.next() == job.attempt);
        if job.machine_failures as usize > RETRY_MS.len() {
            self.run.count("a job outlives its regular retries");
        }
        if arrives {
            self.run.count("a job arrives at the target of its move");
        }
    }
}
