//! Choice of a running job that moves to an idle GPU: to a smaller one if a waiting job needs its
//! own, or else to a much faster one that no job has taken.
//!
//! Moves come to an end. For speed, a job never returns to an agent that it has moved from. Once it
//! has made room, it moves only to ever smaller GPUs.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::HashSet;

use fleetune_shared::AgentName;
use fleetune_shared::internal::HasKind;

use super::arrivals::{reserved, takes};
use super::hosts::Hosts;
use super::{Decision, Policy, agents, is_open, plan_on};
use crate::Liveness;
use crate::state::agents::temporary::TemporaryLookups;
use crate::state::moves::{Move, MoveCause};
use crate::state::speed::{CardSpeed, Evidence, WorkCost};
use crate::state::{Agent, Command, FairShareQueue, Job, ResourceRequest, State};

/// A move for speed saves at least one in this many parts of the job's remaining time.
const SAVED_PARTS: u64 = 5;
/// A move saves at least the time of this many starts.
const SAVED_STARTS_MIN: u64 = 3;
/// A move saves at least this time.
const SAVED_MS_MIN: u64 = 30_000;
/// Maximum number of busy GPUs, and of idle ones, that a plan looks at. The others get their turn in
/// later seconds.
const WINDOW: usize = 128;

/// Entries that the leader should propose next.
#[derive(Debug)]
pub struct Plan {
    /// Commands, in order.
    pub commands: Vec<Command>,
    /// Move that follows them. It causes another plan.
    pub next_move: Option<Move>,
}

/// Returns the commands of [`super::plan`] and a move. `closes_ms` gives the time at which the
/// hours of an agent end, if they do.
#[must_use]
pub fn plan_with_moves(
    state: &State,
    liveness: &Liveness,
    policy: Policy,
    now_ms: u64,
    closes_ms: &dyn Fn(&AgentName) -> Option<u64>,
) -> Plan {
    let agents = agents(state, liveness);
    let (mut commands, decisions) = plan_on(state, &agents, liveness, policy, now_ms);
    let next_move = decisions.and_then(|decisions| {
        let mut search = Search::new(state, &agents, &decisions, now_ms, closes_ms)?;
        search.for_room(&decisions).or_else(|| search.for_speed())
    });
    if let Some(Move { to, .. }) = &next_move {
        // Room is made in the waiting job's turn, so later jobs do not get the target.
        commands.retain(|it| !matches!(it, Command::Assign { agent, .. } if agent == to));
    }
    Plan { commands, next_move }
}

/// Running job that can continue elsewhere from a checkpoint.
struct Mover<'a> {
    job: &'a Job,
    agent: &'a Agent,
    vram_bytes: u64,
    card: CardSpeed,
    work: WorkCost<'a>,
    /// Expected time to its end or its next rung, if it stays.
    left_ms: Option<u64>,
}

/// Idle GPU.
struct Target<'a> {
    agent: &'a Agent,
    card: CardSpeed,
    /// Whether the round has given it a job.
    is_taken: bool,
}

impl Mover<'_> {
    fn saved_ms_min(&self) -> u64 {
        (SAVED_STARTS_MIN * self.work.start_ms()).max(SAVED_MS_MIN)
    }

    /// Returns the expected time to its end after a move; `None` unless both speeds are known.
    fn left_ms_on(&self, target: &Target<'_>) -> Option<u64> {
        let step_ms = |card: CardSpeed| {
            self.work.step_ms(card).filter(|_| self.work.evidence(card) != Evidence::Assumed)
        };
        let run_ms = self.left_ms? as f64 * step_ms(target.card)? / step_ms(self.card)?;
        let before_ms = self.work.start_ms() + self.work.fetch_ms_on(target.agent);
        Some(before_ms.saturating_add(run_ms as u64))
    }

    fn moved(&self, target: &Target<'_>, cause: MoveCause) -> Move {
        let (from, to) = (self.agent.name.clone(), target.agent.name.clone());
        Move { job: self.job.id, attempt: self.job.attempt, from, to, cause }
    }
}

struct Search<'a> {
    state: &'a State,
    now_ms: u64,
    closes_ms: &'a dyn Fn(&AgentName) -> Option<u64>,
    /// The job that ends last comes first.
    movers: Vec<Mover<'a>>,
    /// The fastest comes first, and of equal ones the smallest.
    targets: Vec<Target<'a>>,
    hosts: OnceCell<Hosts<'a>>,
}

/// Returns [`WINDOW`] agents from a place that wraps around, or all if there are no more.
fn window(mut agents: Vec<&Agent>, from: u64) -> Vec<&Agent> {
    let count = agents.len();
    if count > WINDOW {
        agents.rotate_left((from % count as u64) as usize);
        agents.truncate(WINDOW);
    }
    agents
}

impl<'a> Search<'a> {
    /// Returns `None` if all GPUs are idle, or none is.
    fn new(
        state: &'a State,
        agents: &[(&'a Agent, bool)],
        decisions: &[Decision],
        now_ms: u64,
        closes_ms: &'a dyn Fn(&AgentName) -> Option<u64>,
    ) -> Option<Self> {
        let connected = agents.iter().filter(|(_, connected)| *connected).map(|(agent, _)| *agent);
        let (idle, busy): (Vec<_>, Vec<_>) = connected.partition(|it| it.allocations.jobs() == 0);
        if idle.is_empty() || busy.is_empty() {
            return None;
        }
        let mut promised: HashSet<&AgentName> = reserved(state, now_ms).into_keys().collect();
        let mut taken: HashSet<&AgentName> = HashSet::new();
        for decision in decisions {
            match decision {
                Decision::Place { agent, .. } => _ = taken.insert(agent),
                Decision::Book { agent, .. } => _ = promised.insert(agent),
                Decision::Wait { victims, .. } => {
                    promised.extend(victims.iter().filter_map(|id| state.job(*id)?.agent()));
                }
            }
        }
        let (model, second) = (state.speed_model(), now_ms / 1000);
        let is_free = |it: &&Agent| is_open(state, it, now_ms) && !promised.contains(&it.name);
        let mut targets = Vec::new();
        for agent in window(idle, second).into_iter().filter(is_free) {
            // An allocation ends at a time that the coordinator does not know.
            if !state.is_temporary(&agent.name) && !agent.health.is_on_probation() {
                let is_taken = taken.contains(&agent.name);
                targets.push(Target { agent, card: model.card(agent), is_taken });
            }
        }
        targets.sort_by_key(|it| (Reverse(it.card.rank()), it.agent.offer.usable()));
        let mut movers = Vec::new();
        for agent in window(busy, second * WINDOW as u64).into_iter().filter(is_free) {
            let reservations = &agent.allocations.reservations;
            if taken.contains(&agent.name)
                || reservations.iter().any(|it| it.preempted_by.is_some())
            {
                continue;
            }
            for reservation in reservations.iter().filter(|it| it.running) {
                let resumes = |job: &&Job| job.stop.is_none() && job.spec.kind().resumes();
                let Some(job) = state.job(reservation.job).filter(resumes) else { continue };
                movers.push(Mover {
                    job,
                    agent,
                    vram_bytes: reservation.vram_bytes,
                    card: model.card(agent),
                    work: model.cost(job.work_kind()),
                    left_ms: job.ends_ms().map(|ms| ms.saturating_sub(now_ms)),
                });
            }
        }
        movers.retain(|it| it.left_ms.is_none_or(|ms| ms > it.saved_ms_min()));
        movers.sort_by_key(|it| (Reverse(it.left_ms), it.job.id));
        Some(Self { state, now_ms, closes_ms, movers, targets, hosts: OnceCell::new() })
    }

    /// Returns a move that lets one of the first waiting jobs start.
    fn for_room(&mut self, decisions: &[Decision]) -> Option<Move> {
        let state = self.state;
        let mut queue = FairShareQueue::new(state, self.now_ms);
        // Targets only get fewer, so a job that has found none is not tried again.
        let mut tried = HashSet::new();
        for _ in 0..Policy::BACKFILL_RESERVATIONS_MAX {
            let queued = queue.next()?;
            let own = decisions.iter().find(|decision| match decision {
                Decision::Place { job, .. } => *job == queued.job,
                Decision::Wait { job, victims } => *job == queued.job && !victims.is_empty(),
                Decision::Book { .. } => false,
            });
            if let Some(Decision::Place { agent, vram_bytes, .. }) = own {
                self.targets.retain(|it| it.agent.name != *agent);
                queue.place(&queued, vram_bytes.0);
                continue;
            }
            queue.skip(&queued);
            if own.is_some() || state.has_pending_preemption(queued.job) {
                continue;
            }
            for mover in &self.movers {
                if mover.job.priority() <= queued.class.priority
                    && self.fits(mover, mover.agent, &queued.class.request, mover.vram_bytes)
                    && tried.insert(mover.job.id)
                    && let Some(target) = self.smaller(mover)
                {
                    return Some(mover.moved(target, MoveCause::Room { waiting: queued.job }));
                }
            }
        }
        None
    }

    /// Returns the fastest smaller GPU for a job, but none of a slower tier.
    fn smaller(&self, mover: &Mover<'_>) -> Option<&Target<'a>> {
        let (own, request) = (&mover.agent.offer.gpu, OnceCell::new());
        self.targets.iter().find(|target| {
            let gpu = &target.agent.offer.gpu;
            gpu.vram_bytes_total < own.vram_bytes_total
                && gpu.tier() <= own.tier()
                && self.can_finish(mover, &request, target)
        })
    }

    /// Returns a move that saves enough time, of the job that ends last.
    fn for_speed(&self) -> Option<Move> {
        self.movers.iter().find_map(|mover| {
            let (left_ms, earlier) = (mover.left_ms?, self.state.moves_of(mover.job.id));
            if earlier.iter().any(|it| matches!(it.cause, MoveCause::Room { .. })) {
                return None;
            }
            let saved_ms_min = mover.saved_ms_min().max(left_ms / SAVED_PARTS);
            let request = OnceCell::new();
            let faster = self.targets.iter().take_while(|it| it.card.rank() > mover.card.rank());
            let (saved_ms, target) = faster
                .filter(|it| !it.is_taken && earlier.iter().all(|old| old.from != it.agent.name))
                .filter_map(|it| Some((left_ms.checked_sub(mover.left_ms_on(it)?)?, it)))
                .filter(|(ms, it)| *ms >= saved_ms_min && self.can_finish(mover, &request, it))
                .min_by_key(|(ms, _)| Reverse(*ms))?;
            Some(mover.moved(target, MoveCause::Speed { saved_ms }))
        })
    }

    /// Returns whether a job can start on a target, and is expected to end within its hours.
    /// `request` caches the job's request.
    fn can_finish(
        &self,
        mover: &Mover<'_>,
        request: &OnceCell<ResourceRequest>,
        target: &Target<'a>,
    ) -> bool {
        let request = request.get_or_init(|| ResourceRequest::for_job(mover.job));
        let ends_by = |closes_ms: u64| {
            mover.left_ms_on(target).is_some_and(|ms| self.now_ms.saturating_add(ms) <= closes_ms)
        };
        // Above a lowered limit, a job that leaves its GPU gets no other.
        let user = &mover.job.spec.user;
        self.fits(mover, target.agent, request, 0)
            && self
                .state
                .limits_of(user)
                .gpus_max
                .is_none_or(|max| self.state.gpus_in_use(user) <= max)
            && (self.closes_ms)(&target.agent.name).is_none_or(ends_by)
    }

    /// Returns whether a request fits an agent after a job has left, which frees `freed` bytes there.
    fn fits(
        &self,
        mover: &Mover<'_>,
        agent: &'a Agent,
        request: &ResourceRequest,
        freed: u64,
    ) -> bool {
        let has_host_memory = || {
            let hosts = self.hosts.get_or_init(|| Hosts::for_requests(self.state, [request]));
            hosts.in_the_way(agent, request, |it| it == mover.job.id).is_none()
        };
        takes(self.state, agent, request, freed, self.now_ms)
            && (request.host.is_none() || has_host_memory())
    }
}
