//! Choice of a running job that moves to an idle GPU: to a smaller one if a waiting job needs its
//! own, or else to a much faster one that no job has taken.
//!
//! Moves come to an end. One for room goes to a smaller GPU. One for speed goes to no agent to which
//! the job has moved before, or which it has left for speed.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::HashSet;

use fleetune_shared::internal::HasKind;
use fleetune_shared::{AgentName, JobId};

use super::arrivals::{reserved, takes};
use super::hosts::Hosts;
use super::{Decision, Policy, agents, is_open, plan_on};
use crate::Liveness;
use crate::state::agents::temporary::TemporaryLookups;
use crate::state::moves::{Move, MoveCause};
use crate::state::speed::{CardSpeed, Evidence, WorkCost, transfer_ms};
use crate::state::{Agent, Command, FairShareQueue, Job, Reservation, ResourceRequest, State};
use crate::time_left::last_step_ms;

/// A move for speed saves at least one in this many parts of the job's remaining time.
const SAVED_PARTS: u64 = 5;
/// A move saves at least the time of this many starts.
const SAVED_STARTS_MIN: u64 = 3;
/// A move saves at least this time.
const SAVED_MS_MIN: u64 = 30_000;
/// Maximum number of busy GPUs, and of idle ones, that a plan looks at. The others get their turn in
/// later seconds.
const WINDOW: usize = 128;
/// Maximum number of waiting jobs that a plan looks at, with those that no GPU could hold.
const LOOKS_MAX: usize = 256;

/// Entries that the leader should propose next.
#[derive(Debug)]
pub struct Plan {
    /// Commands, in order.
    pub commands: Vec<Command>,
    /// Move that follows them. It causes another plan.
    pub next_move: Option<Move>,
}

/// Returns the commands of [`super::plan`] and a move.
#[must_use]
pub fn plan_with_moves(state: &State, liveness: &Liveness, policy: Policy, now_ms: u64) -> Plan {
    plan_with_steps(state, liveness, policy, &|_| None, now_ms)
}

/// Returns the same for a leader. `step_of` gives the latest step of a running job.
#[must_use]
pub fn plan_with_steps(
    state: &State,
    liveness: &Liveness,
    policy: Policy,
    step_of: &dyn Fn(JobId) -> Option<u64>,
    now_ms: u64,
) -> Plan {
    let agents = agents(state, liveness);
    let (mut commands, decisions) = plan_on(state, &agents, liveness, policy, now_ms);
    let next_move = decisions.and_then(|decisions| {
        let mut search = Search::new(state, &agents, &decisions, step_of, now_ms)?;
        search.for_room(&decisions).or_else(|| search.for_speed())
    });
    if let Some(Move { to, .. }) = &next_move {
        // Room is made in the waiting job's turn, so later jobs do not get the target.
        commands.retain(|it| !matches!(it, Command::Assign { agent, .. } if agent == to));
    }
    Plan { commands, next_move }
}

/// Returns the rule that keeps a job from moving to a faster, idle GPU, whatever that would save.
pub(crate) fn move_obstacle(state: &State, job: &Job, target: &Agent) -> Option<&'static str> {
    job_obstacle(state, job).or_else(|| target_obstacle(state, target)).or_else(|| {
        let is_new = Move::may_follow(state.moves_of(job.id), &target.name);
        (!is_new).then_some("the job has moved to or from it before")
    })
}

/// Returns the rule that keeps a job from any move.
fn job_obstacle(state: &State, job: &Job) -> Option<&'static str> {
    let user = &job.spec.user;
    if !job.spec.kind().resumes() {
        Some("a job of this kind cannot move")
    } else if job.stop.is_some() {
        Some("the job is being stopped")
    } else if state.limits_of(user).gpus_max.is_some_and(|max| state.gpus_in_use(user) > max) {
        // A job that left its GPU would get no other.
        Some("its user is above the limit of GPUs")
    } else {
        (!job.is_running()).then_some("a job moves only once it runs")
    }
}

/// Returns the rule that keeps all moves from an agent. An allocation ends at a time that the
/// coordinator does not know.
fn target_obstacle(state: &State, agent: &Agent) -> Option<&'static str> {
    let is_unsure = state.is_temporary(&agent.name) || agent.health.is_on_probation();
    is_unsure.then_some("no job moves to a temporary or failing agent")
}

/// Running job that can continue elsewhere from a checkpoint.
struct Mover<'a> {
    job: &'a Job,
    agent: &'a Agent,
    vram_bytes: u64,
    card: CardSpeed,
    work: WorkCost<'a>,
    /// Number of jobs that take turns on its GPU, with itself.
    sharers: usize,
    /// Expected time to its last step or its next rung, if it stays.
    work_ms: Option<u64>,
    /// Time until its limit of hours stops it; `u64::MAX` without one.
    limit_ms: u64,
    /// Upload and download of its checkpoint.
    checkpoint_ms: u64,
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
        (SAVED_STARTS_MIN * self.work.start_ms()).max(SAVED_MS_MIN) + self.checkpoint_ms
    }

    /// Returns the expected time to its end if it stays.
    fn left_ms(&self) -> Option<u64> {
        Some(self.work_ms?.min(self.limit_ms))
    }

    /// Returns the expected time to its end after a move; `None` unless both speeds are known.
    fn left_ms_on(&self, target: &Target<'_>) -> Option<u64> {
        let step_ms = |card: CardSpeed| {
            self.work.step_ms(card).filter(|_| self.work.evidence(card) != Evidence::Assumed)
        };
        let alone_ms = self.work_ms? as f64 / self.sharers as f64;
        let run_ms = alone_ms * step_ms(target.card)? / step_ms(self.card)?;
        let before_ms =
            self.checkpoint_ms + self.work.start_ms() + self.work.fetch_ms_on(target.agent);
        Some(before_ms.saturating_add(run_ms as u64))
    }

    fn moved(&self, target: &Target<'_>, cause: MoveCause) -> Move {
        let (from, to) = (self.agent.name.clone(), target.agent.name.clone());
        Move { job: self.job.id, attempt: self.job.attempt, from, to, cause }
    }
}

/// Returns the size of a job's last checkpoint, or else of its trained weights and their optimizer.
fn checkpoint_bytes(job: &Job, agent: &Agent) -> u64 {
    match &job.checkpoint {
        Some(checkpoint) => checkpoint.files.iter().map(|file| file.bytes.0).sum(),
        // The trained weights are as large as their gradients.
        None => job.estimate(agent.family.device).map_or(0, |it| it.gradients.0 + it.optimizer.0),
    }
}

struct Search<'a> {
    state: &'a State,
    now_ms: u64,
    /// Connected agents that have jobs.
    busy: Vec<&'a Agent>,
    /// Those of them that this plan looks at.
    seen: Vec<&'a Agent>,
    /// The job that ends last comes first.
    movers: Vec<Mover<'a>>,
    /// The fastest comes first, and of equal ones the smallest.
    targets: Vec<Target<'a>>,
    hosts: OnceCell<Hosts<'a>>,
}

/// Returns [`WINDOW`] agents from a place that wraps around, or all if there are no more.
fn window<'a>(agents: &[&'a Agent], from: u64) -> Vec<&'a Agent> {
    let first = if agents.len() > WINDOW { (from % agents.len() as u64) as usize } else { 0 };
    agents[first..].iter().chain(&agents[..first]).take(WINDOW).copied().collect()
}

impl<'a> Search<'a> {
    /// Returns `None` if all GPUs are idle, or none is.
    fn new(
        state: &'a State,
        agents: &[(&'a Agent, bool)],
        decisions: &[Decision],
        step_of: &dyn Fn(JobId) -> Option<u64>,
        now_ms: u64,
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
        for agent in window(&idle, second).into_iter().filter(is_free) {
            if target_obstacle(state, agent).is_none() {
                let is_taken = taken.contains(&agent.name);
                targets.push(Target { agent, card: model.card(agent), is_taken });
            }
        }
        targets.sort_by_key(|it| (Reverse(it.card.rank()), it.agent.offer.usable()));
        let mut movers = Vec::new();
        let seen = window(&busy, second * WINDOW as u64);
        for agent in seen.iter().copied().filter(is_free) {
            let reservations = &agent.allocations.reservations;
            if taken.contains(&agent.name)
                || reservations.iter().any(|it| it.preempted_by.is_some())
            {
                continue;
            }
            for reservation in reservations.iter().filter(|it| it.running) {
                let can_move = |job: &&Job| job_obstacle(state, job).is_none();
                let Some(job) = state.job(reservation.job).filter(can_move) else { continue };
                movers.push(Mover {
                    job,
                    agent,
                    vram_bytes: reservation.vram_bytes,
                    card: model.card(agent),
                    work: model.cost(job.work_kind()),
                    sharers: state.sharers(agent).count(),
                    work_ms: last_step_ms(state, job, step_of(job.id), 1.0, now_ms)
                        .and_then(|ms| ms.checked_sub(now_ms)),
                    limit_ms: job.deadline_ms().map_or(u64::MAX, |ms| ms.saturating_sub(now_ms)),
                    checkpoint_ms: 2 * transfer_ms(checkpoint_bytes(job, agent)),
                });
            }
        }
        movers.retain(|it| it.left_ms().unwrap_or(it.limit_ms) > it.saved_ms_min());
        movers.sort_by_key(|it| (Reverse(it.left_ms()), it.job.id));
        Some(Self { state, now_ms, busy, seen, movers, targets, hosts: OnceCell::new() })
    }

    /// Returns a move that lets one of the first waiting jobs start.
    fn for_room(&mut self, decisions: &[Decision]) -> Option<Move> {
        let state = self.state;
        let mut queue = FairShareQueue::new(state, self.now_ms);
        // Targets only get fewer, so a job that has found none is not tried again.
        let mut tried = HashSet::new();
        // A GPU that is free soon serves one waiting job.
        let mut awaited: HashSet<&AgentName> = HashSet::new();
        let mut turns = 0;
        for _ in 0..LOOKS_MAX {
            let queued = queue.next().filter(|_| turns < Policy::BACKFILL_RESERVATIONS_MAX)?;
            let request = &queued.class.request;
            let own = decisions.iter().find(|decision| match decision {
                Decision::Place { job, .. } | Decision::Wait { job, .. } => *job == queued.job,
                Decision::Book { .. } => false,
            });
            // As in a round, the whole class then loses its turns.
            if own.is_none() && !self.seen.iter().any(|it| self.could_hold(it, request)) {
                continue;
            }
            turns += 1;
            if let Some(Decision::Place { agent, vram_bytes, .. }) = own {
                self.targets.retain(|it| it.agent.name != *agent);
                queue.place(&queued, vram_bytes.0);
                continue;
            }
            queue.skip(&queued);
            let preempts =
                matches!(own, Some(Decision::Wait { victims, .. }) if !victims.is_empty());
            if preempts || state.has_pending_preemption(queued.job) {
                continue;
            }
            let found = self.movers.iter().find_map(|mover| {
                let helps = mover.job.priority() <= queued.class.priority
                    && self.fits(mover, mover.agent, request, mover.vram_bytes)
                    && tried.insert(mover.job.id);
                if helps { Some((mover, self.smaller(mover)?)) } else { None }
            });
            let Some((mover, target)) = found else { continue };
            let waiting = state.job(queued.job)?;
            let other = self.busy.iter().copied().find(|it| {
                self.is_free_soon(it, waiting)
                    && it.name != mover.agent.name
                    && !awaited.contains(&it.name)
                    && self.could_hold(it, request)
            });
            let Some(other) = other else {
                return Some(mover.moved(target, MoveCause::Room { waiting: waiting.id }));
            };
            awaited.insert(&other.name);
            tried.remove(&mover.job.id);
        }
        None
    }

    /// Returns whether a GPU takes a request once its jobs have ended.
    fn could_hold(&self, agent: &Agent, request: &ResourceRequest) -> bool {
        takes(self.state, agent, request, agent.allocations.vram_bytes, self.now_ms)
            && is_open(self.state, agent, self.now_ms)
    }

    /// Returns whether all jobs of a GPU are expected to leave it to a waiting one within
    /// [`Policy::RUN_MS_MIN`]. A server does so by itself. Neither counts once it is overdue.
    fn is_free_soon(&self, agent: &Agent, waiting: &Job) -> bool {
        let is_near = |ms: u64| ms.abs_diff(self.now_ms) <= Policy::RUN_MS_MIN;
        let yields = |it: &Reservation| {
            is_near(it.since_ms.max(waiting.submitted_ms))
                && self.state.job(it.job).is_some_and(|job| job.spec.kind().serves())
        };
        agent
            .allocations
            .reservations
            .iter()
            .all(|it| it.ends_ms.is_some_and(is_near) || yields(it))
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
            let (left_ms, earlier) = (mover.left_ms()?, self.state.moves_of(mover.job.id));
            let saved_ms_min = mover.saved_ms_min().max(left_ms / SAVED_PARTS);
            let request = OnceCell::new();
            let speed = mover.card.speed / mover.sharers as f64;
            let faster = self.targets.iter().take_while(|it| it.card.speed > speed);
            let (saved_ms, target) = faster
                .filter(|it| !it.is_taken && Move::may_follow(earlier, &it.agent.name))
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
        self.fits(mover, target.agent, request, 0)
            && self.state.lent_until_ms(&target.agent.name, self.now_ms).is_none_or(ends_by)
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
