//! The plan in which the GPUs of workers count as free. It tells which workers have to leave.
//!
//! ```text
//!   State ─▶ without its spare workers ─▶ the usual round and move ─▶ workers that are not in the way return
//! ```
//!
//! A generation with `use_idle_gpus` keeps one worker, but not a particular one. If the round wants the GPUs of all,
//! the worker whose GPU it wanted last stays, and the round is made again.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::{AgentName, JobId};

use super::arrivals::reserved;
use super::{Decision, agents, decisions};
use crate::Liveness;
use crate::state::{Agent, Command, Hosts, Job, ResourceRequest, Room, State};

/// Returns the target of the move that follows the decisions of a round, if there is one.
pub(super) type MoveTarget<'a> = &'a dyn Fn(&State, &[Decision]) -> Option<AgentName>;

/// When a worker leaves its GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leave {
    AfterPart,
    /// Requests wait for a server, and the worker's own part may need that server as a judge.
    AtOnce,
}

/// GPUs that waiting jobs, bookings and moves would get if no spare worker had one.
#[derive(Default)]
pub(crate) struct Outlook {
    /// Jobs that start, in the order of the round.
    starts: Vec<Start>,
    /// Agents that a booking or a move needs without any job.
    claimed: Vec<AgentName>,
    /// GPUs of each user's limit that this work takes.
    gpus_wanted: BTreeMap<String, u32>,
    /// Users with a job or booking that waits for a busy GPU.
    waiting_users: BTreeSet<String>,
    leaving: BTreeMap<JobId, Leave>,
}

struct Start {
    job: JobId,
    agent: AgentName,
    request: ResourceRequest,
    /// Machine of the agent, if the job needs host memory.
    host_id: Option<u64>,
}

/// Returns a test of whether a job that cannot start now does so once workers have left. No other work need
/// leave for such a job. The first test makes the outlook.
pub(crate) fn gets_gpu_of_worker<'a>(
    state: &'a State,
    liveness: &'a Liveness,
    now_ms: u64,
) -> impl Fn(JobId) -> bool + 'a {
    let outlook = LazyCell::new(move || Outlook::of_queue(state, liveness, now_ms));
    move |job| state.has_job_on_several_gpus() && outlook.agent_of(job).is_some()
}

/// Takes back the preemptions for jobs that get the GPU of a worker instead. A worker that is preempted
/// itself loses only its present part or step, so such a preemption stands.
pub(super) fn spare_victims(
    state: &State,
    liveness: &Liveness,
    decisions: &mut [Decision],
    now_ms: u64,
) {
    let gets_gpu = gets_gpu_of_worker(state, liveness, now_ms);
    for decision in decisions {
        if let Decision::Wait { job, victims } = decision
            && victims.iter().any(|victim| state.job_of_worker(*victim).is_none())
            && gets_gpu(*job)
        {
            victims.clear();
        }
    }
}

impl Outlook {
    /// Returns the outlook of waiting jobs and bookings, without moves.
    pub(crate) fn of_queue(state: &State, liveness: &Liveness, now_ms: u64) -> Self {
        Self::of(state, liveness, &|_, _| None, now_ms)
    }

    /// Returns the outlook of waiting jobs, bookings and the next move.
    pub(super) fn of(
        state: &State,
        liveness: &Liveness,
        move_target: MoveTarget<'_>,
        now_ms: u64,
    ) -> Self {
        let workers = state.takers_of_idle_gpus().flat_map(|whole| state.staying_workers(whole.id));
        let mut spare = Vec::from_iter(workers.filter(|it| state.is_spare_worker(it)));
        // Under a limit of GPUs the first workers stay, and one that has been told to end comes last.
        spare.sort_by_cached_key(|worker| Reverse(state.parts_left(worker.id)));
        loop {
            let outlook = Self::without(&spare, state, liveness, move_target, now_ms);
            let mut wholes = state.on_several_gpus();
            let Some(kept) = wholes.find_map(|it| outlook.worker_to_keep(state, it)) else {
                return outlook;
            };
            spare.retain(|worker| worker.id != kept);
        }
    }

    /// Returns the agent that a waiting job gets.
    pub(crate) fn agent_of(&self, job: JobId) -> Option<&AgentName> {
        self.starts.iter().find(|start| start.job == job).map(|start| &start.agent)
    }

    /// Iterates over the workers that are in the way of other work.
    pub(crate) fn leaving(&self) -> impl Iterator<Item = (JobId, Leave)> {
        self.leaving.iter().map(|(worker, leave)| (*worker, *leave))
    }

    /// Returns whether other work gets an agent's GPU, or the memory of its machine that `job` would need.
    pub(crate) fn wants(&self, agent: &Agent, job: &Job) -> bool {
        let is_here =
            |start: &Start| start.host_id.is_some() && start.host_id == agent.offer.host_id;
        self.turn_of(&agent.name).is_some()
            || (self.starts.iter().any(is_here) && job.host_bytes_on(agent).0 > 0)
    }

    /// Returns whether a user who has `in_use` GPUs may get another worker. A job of the user that waits for a
    /// busy GPU keeps one place of the limit free, so that it does not miss its turn.
    pub(super) fn allows_worker(&self, state: &State, user: &str, in_use: u32) -> bool {
        self.has_gpu_left(state, user, in_use + u32::from(self.waiting_users.contains(user)))
    }

    /// Returns whether a user who has `in_use` GPUs may have another, beside those of the user's other work.
    fn has_gpu_left(&self, state: &State, user: &str, in_use: u32) -> bool {
        let wanted = self.gpus_wanted.get(user).copied().unwrap_or(0);
        state.limits_of(user).gpus_max.is_none_or(|max| in_use + wanted < max)
    }

    /// Returns the place of an agent among those that other work gets.
    fn turn_of(&self, agent: &AgentName) -> Option<usize> {
        let mut wanted = self.starts.iter().map(|start| &start.agent).chain(&self.claimed);
        wanted.position(|it| it == agent)
    }

    /// Plans without the `spare` workers, and lets each return that is not in the way.
    fn without(
        spare: &[&Job],
        state: &State,
        liveness: &Liveness,
        move_target: MoveTarget<'_>,
        now_ms: u64,
    ) -> Self {
        let mut then = state.clone();
        spare.iter().for_each(|worker| then.foresee_leaving(worker.id));
        let mut in_use = BTreeMap::new();
        for worker in spare {
            in_use.insert(&worker.spec.user, then.gpus_in_use(&worker.spec.user));
        }
        let mut outlook = Self::of_round(&mut then, liveness, move_target, now_ms);
        for worker in spare {
            let in_use = in_use.entry(&worker.spec.user).or_default();
            then.foresee_staying(worker);
            match outlook.leave_of(worker, &then, *in_use) {
                Some(leave) => {
                    then.foresee_leaving(worker.id);
                    outlook.leaving.insert(worker.id, leave);
                }
                None => *in_use += 1,
            }
        }
        outlook
    }

    /// Makes a round and a move, and starts the jobs of the round in `then`.
    fn of_round(
        then: &mut State,
        liveness: &Liveness,
        move_target: MoveTarget<'_>,
        now_ms: u64,
    ) -> Self {
        let decided = decisions(then, &agents(then, liveness), now_ms);
        let targets =
            reserved(then, now_ms).into_keys().cloned().chain(move_target(then, &decided));
        let mut outlook = Self { claimed: targets.collect(), ..Self::default() };
        for decision in decided {
            let user = limited_user(then, &decision).cloned();
            let starts = match decision {
                // Such a job gets the GPU of its victims.
                Decision::Place { job, .. } if then.has_pending_preemption(job) => false,
                Decision::Place { job, agent, vram_bytes } => {
                    outlook.starts.extend(Start::of(then, job, &agent));
                    then.apply(Command::Assign { job, agent, vram_bytes, now_ms }).reply.is_ok()
                }
                Decision::Book { agent, claim, .. } => {
                    outlook.claimed.push(agent);
                    claim.starts
                }
                Decision::Wait { .. } => false,
            };
            match user {
                Some(user) if starts => *outlook.gpus_wanted.entry(user).or_default() += 1,
                user => outlook.waiting_users.extend(user),
            }
        }
        outlook
    }

    /// Returns when a worker leaves, if it does. `then` has the worker and the jobs that start, and the
    /// worker's user has `in_use` other GPUs.
    fn leave_of(&self, worker: &Job, then: &State, in_use: u32) -> Option<Leave> {
        let agent = then.agent(worker.agent()?)?;
        let affected =
            self.starts.iter().filter(|it| it.agent == agent.name || !it.request.host.is_none());
        let hosts = Hosts::for_requests(then, self.starts.iter().map(|it| &it.request));
        let mut blocked = affected.filter(|start| !start.fits(then, &hosts)).peekable();
        let is_in_the_way = blocked.peek().is_some()
            || self.claimed.contains(&agent.name)
            || then.sharers(agent).any(|job| job.id != worker.id)
            || !self.has_gpu_left(then, &worker.spec.user, in_use);
        let is_urgent = blocked.any(|start| start.request.is_server);
        is_in_the_way.then_some(if is_urgent { Leave::AtOnce } else { Leave::AfterPart })
    }

    /// Returns the worker that stays with a job which would lose all.
    fn worker_to_keep(&self, state: &State, whole: &Job) -> Option<JobId> {
        if !state.staying_workers(whole.id).all(|it| self.leaving.contains_key(&it.id)) {
            return None;
        }
        let order = |worker: &&Job| {
            let turn = worker.agent().and_then(|agent| self.turn_of(agent));
            (turn.unwrap_or(usize::MAX), state.parts_left(worker.id))
        };
        state.staying_workers(whole.id).max_by_key(order).map(|worker| worker.id)
    }
}

impl Start {
    fn of(state: &State, job: JobId, agent: &AgentName) -> Option<Self> {
        let request = ResourceRequest::for_job(state.job(job)?);
        let host_id = state.agent(agent)?.offer.host_id.filter(|_| !request.host.is_none());
        Some(Self { job, agent: agent.clone(), request, host_id })
    }

    /// Returns whether the job fits its agent in a state in which it has started there.
    fn fits(&self, then: &State, hosts: &Hosts<'_>) -> bool {
        let is_own = |id| then.whole_job(id) == self.job;
        then.agent(&self.agent).is_some_and(|agent| {
            then.fit(&self.request, &Room::now(agent, hosts).without(&is_own)).is_ok()
        })
    }
}

/// Returns the user towards whose limit of GPUs the subject of a decision counts.
fn limited_user<'a>(state: &'a State, decision: &Decision) -> Option<&'a String> {
    match decision {
        Decision::Place { job, .. } | Decision::Wait { job, .. } => {
            state.job(*job).filter(|job| !job.spec.kind().serves()).map(|job| &job.spec.user)
        }
        Decision::Book { booking, .. } => state.booking(*booking).map(|it| &it.asked.user),
    }
}
