//! Workers on idle GPUs, for the jobs with `use_idle_gpus` that already have one.
//!
//! This runs after the placement of waiting jobs. An idle GPU gets parts that have no worker, or else the
//! last parts of the worker that would end last. The usual round then places it, so limits, requirements
//! and bookings apply. A further worker ends after its present part if a waiting job or booking could
//! use its GPU.

mod paces;

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::ops::Range;

use fleetune_shared::JobId;
use fleetune_shared::internal::{HasScorers, PartSize};

pub use self::paces::Paces;
use self::paces::{Pace, wave_of};
use super::{Hosts, agents, assignments, decisions, is_open};
use crate::Liveness;
use crate::state::bookings::booking::Booking;
use crate::state::workers::WorkerChange;
use crate::state::{Agent, Command, Job, ResourceRequest, State};

/// Least ratio of speeds at which a GPU repeats the part that another has begun. Paces are noisy, so
/// with less, equal GPUs would take the last part from each other again and again.
const REPEAT_SPEEDUP_MIN: f64 = 2.0;

/// Latest step of each worker.
type StepOf<'a> = &'a dyn Fn(JobId) -> Option<u64>;

/// Returns the next change of workers, with the command of its entry.
#[must_use]
pub fn next_change(
    state: &State,
    liveness: &Liveness,
    paces: &mut Paces,
    step_of: StepOf<'_>,
    now_ms: u64,
) -> Option<(Command, WorkerChange)> {
    paces.observe(state, step_of, now_ms);
    let mut jobs =
        Vec::from_iter(state.on_several_gpus().filter_map(|it| Split::of(state, it, step_of)));
    if jobs.is_empty() {
        return None;
    }
    let mut idle = agents(state, liveness);
    idle.retain(|(agent, is_connected)| *is_connected && agent.allocations.jobs() == 0);
    if let Some(change) = give_back(state, &jobs, &idle, now_ms) {
        return Some((Command::Clock { now_ms }, change));
    }
    jobs.sort_by_key(|it| {
        (
            Reverse(it.job.priority()),
            state.fair_share_usage(&it.job.spec.user, now_ms),
            it.workers.len(),
        )
    });
    let mut growing = jobs.iter().filter(|it| it.may_grow(state, step_of));
    growing.find_map(|it| it.further_worker(state, &idle, paces, now_ms))
}

/// A job with the positions of its workers.
struct Split<'a> {
    job: &'a Job,
    size: PartSize,
    /// In the order of their parts.
    workers: Vec<Position<'a>>,
}

/// A worker with the prompts that it still has to answer.
struct Position<'a> {
    worker: &'a Job,
    agent: &'a Agent,
    /// Index of its next prompt.
    prompt: u64,
    /// The part of that prompt, and its later ones.
    parts: Range<u64>,
}

impl<'a> Split<'a> {
    /// Returns `None` until the job's prompts are counted.
    fn of(state: &'a State, job: &'a Job, step_of: StepOf<'_>) -> Option<Self> {
        let (size, finished) = (job.part_size()?, job.finished_parts());
        let position = |(worker, parts): (&'a Job, &Range<u64>)| {
            let (saved, end) =
                (finished.first_missing(parts.clone())?, parts.end.min(size.count()));
            let prompt = step_of(worker.id).unwrap_or(0).max(size.start(saved));
            let agent = state.agent(worker.agent()?)?;
            let part = if prompt < size.start(end) { size.part_of(prompt) } else { end };
            Some(Position { worker, agent, prompt, parts: part..end })
        };
        let mut workers = Vec::from_iter(state.shares_of(job.id).filter_map(position));
        workers.sort_by_key(|it| it.parts.start);
        Some(Self { job, size, workers })
    }

    /// Returns whether the job may get another worker. A judge's server needs its GPU first, and has one
    /// once a batch is scored.
    fn may_grow(&self, state: &State, step_of: StepOf<'_>) -> bool {
        let has_scored = || self.workers.iter().any(|it| step_of(it.worker.id).is_some());
        !state.is_at_gpu_limit(&self.job.spec) && (!self.job.spec.has_judge() || has_scored())
    }

    /// Returns the assignment to the fastest `idle` GPU that helps.
    fn further_worker(
        &self,
        state: &State,
        idle: &[(&Agent, bool)],
        paces: &Paces,
        now_ms: u64,
    ) -> Option<(Command, WorkerChange)> {
        let (id, request) = (self.job.id, ResourceRequest::for_job(self.job));
        let pace_of = paces.of_job(state, id);
        let usable = idle.iter().map(|(agent, _)| *agent);
        let usable = usable.filter(|agent| could_run(state, &request, agent, now_ms));
        let mut usable = Vec::from_iter(usable.map(|agent| (agent, pace_of(agent))));
        usable.sort_by(|a, b| a.1.prompt_ms.total_cmp(&b.1.prompt_ms));
        let (open, waiting) =
            (state.open_parts(self.job), LazyCell::new(|| state.with_waiting(id)));
        usable.into_iter().find_map(|(agent, pace)| {
            let parts = open.clone().or_else(|| self.parts_to_take(pace, &pace_of, now_ms))?;
            let commands = assignments(&decisions(&waiting, &[(agent, true)], now_ms), now_ms);
            let is_own = |it: &Command| matches!(it, Command::Assign { job, .. } if *job == id);
            Some((commands.into_iter().find(is_own)?, WorkerChange::Take { job: id, parts }))
        })
    }

    /// Returns the last parts of the worker that would end last, if a GPU of this pace makes them end
    /// sooner by more than its start. Only a much faster one may repeat the part that is in progress.
    fn parts_to_take(
        &self,
        taker: Pace,
        pace_of: &impl Fn(&Agent) -> Pace,
        now_ms: u64,
    ) -> Option<Range<u64>> {
        let ms_until = |it: &Position<'_>, part: u64| {
            let pace = pace_of(it.agent);
            // The prompts in a decoder are half done on average.
            let begun = if it.worker.is_running() { wave_of(self.job) / 2 } else { 0 };
            let prompts = self.size.start(part).saturating_sub(it.prompt + begun);
            let start_ms = if prompts > 0 { pace.start_ms_left(it.worker, now_ms) } else { 0.0 };
            start_ms + pace.prompt_ms * prompts as f64
        };
        let ends = self.workers.iter().map(|it| (it, ms_until(it, it.parts.end)));
        let (last, alone_ms) = ends.max_by(|a, b| a.1.total_cmp(&b.1))?;
        let together_ms = |first: u64| {
            let prompts = self.size.prompts_in(first..last.parts.end);
            ms_until(last, first).max(taker.start_ms + taker.prompt_ms * prompts as f64)
        };
        let may_repeat = taker.is_measured
            && REPEAT_SPEEDUP_MIN * taker.prompt_ms <= pace_of(last.agent).prompt_ms;
        let firsts = last.parts.clone().skip(usize::from(!may_repeat));
        let first = firsts.min_by(|a, b| together_ms(*a).total_cmp(&together_ms(*b)))?;
        (together_ms(first) + taker.start_ms < alone_ms).then_some(first..last.parts.end)
    }
}

/// Returns whether an agent would take a job now if it had no other.
fn could_run(state: &State, request: &ResourceRequest, agent: &Agent, now_ms: u64) -> bool {
    is_open(state, agent, now_ms)
        && request.suits(agent)
        && request.avoids_until(&agent.name, now_ms).is_none()
        && state.need_on(request, agent).is_some_and(|it| it <= agent.offer.usable())
}

/// Waiting jobs of one class, or a waiting booking.
struct Claim<'a> {
    user: &'a str,
    /// Number of GPUs that it waits for.
    count: usize,
    /// Whether a worker ends within its part. Requests wait for a server, and the worker's own part
    /// may need it as a judge.
    is_urgent: bool,
    suits: Box<dyn Fn(&'a Agent) -> bool + 'a>,
}

/// Returns all that waits for a GPU, jobs first. The workers `may_end` give their host memory back.
fn claims<'a>(
    state: &'a State,
    may_end: &'a [JobId],
    now_ms: u64,
) -> impl Iterator<Item = Claim<'a>> {
    let classes = state.classes_with_counts().filter(move |it| it.0.retry_ms <= now_ms);
    let jobs = classes.map(move |(class, count)| {
        let (request, hosts) = (&class.request, Hosts::for_requests(state, [&class.request]));
        let suits = Box::new(move |agent: &'a Agent| {
            // An idle GPU does not suit while workers hold the memory of its machine.
            let leaves = |id| agent.allocations.jobs() > 0 && may_end.contains(&id);
            could_run(state, request, agent, now_ms)
                && hosts.in_the_way(agent, request, leaves).is_none()
        });
        Claim { user: &class.user, count, is_urgent: request.is_server, suits }
    });
    jobs.chain(state.waiting_bookings().map(move |Booking { asked, .. }| {
        let suits = Box::new(move |agent| state.could_book(asked, agent, now_ms));
        Claim { user: &asked.user, count: 1, is_urgent: false, suits }
    }))
}

/// Returns the end of a worker whose GPU a waiting job or booking could use. Each ends one worker, and
/// a job keeps the one with its first parts.
fn give_back<'a>(
    state: &'a State,
    jobs: &[Split<'a>],
    idle: &[(&'a Agent, bool)],
    now_ms: u64,
) -> Option<WorkerChange> {
    let mut further = Vec::from_iter(jobs.iter().flat_map(|it| it.workers.iter().skip(1)));
    further.sort_by_key(|it| it.parts.clone().count());
    let may_end = Vec::from_iter(further.iter().map(|it| it.worker.id));
    for Claim { user, count, is_urgent, suits } in claims(state, &may_end, now_ms) {
        // If the planner has left a suitable GPU idle, a second one would not help either.
        let (is_limited, lacks_gpu) =
            (state.is_user_at_gpu_limit(user), !idle.iter().any(|it| suits(it.0)));
        let helps = |it: &&Position<'a>| {
            suits(it.agent) && if is_limited { it.worker.spec.user == user } else { lacks_gpu }
        };
        for _ in 0..count {
            let Some(at) = further.iter().position(helps) else { break };
            let Position { worker, parts, .. } = further.remove(at);
            let end = parts.start + u64::from(!is_urgent);
            if end < parts.end {
                return Some(WorkerChange::Shorten { worker: worker.id, end });
            }
        }
    }
    None
}
