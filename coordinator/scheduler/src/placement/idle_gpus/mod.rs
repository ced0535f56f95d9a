//! Workers on idle GPUs, for the jobs with `use_idle_gpus` that already have a GPU.
//!
//! A GPU is idle if no other work wants it, which [`Outlook`] tells. This runs after the placement of waiting
//! jobs, and makes the first of these changes that is due:
//!
//! 1. A worker that is in the way of other work ends: that of a generation after its present part, and that of
//!    a training at once. So does one that could cost a training its limit of [`hours`].
//! 2. An idle GPU joins a training. For a generation it gets parts that have no worker, or else the last parts
//!    of the worker that would end last.
//! 3. A worker ends if its job owes the GPU to another such job ([`sharing`]).

mod gain;
mod hours;
pub(crate) mod lead;
mod paces;
mod sharing;
mod split;
mod taker;

use std::cmp::Reverse;

pub use self::gain::{ExpectedGain, expected_gain};
use self::hours::Hours;
use self::paces::{Paces, StepOf};
use self::sharing::Shares;
use self::taker::{Holder, Taker};
use super::moves::next_move;
use super::outlook::{Leave, Outlook};
use super::{Decision, agents, assignments_now, open_agents};
use crate::Liveness;
use crate::state::workers::WorkerChange;
use crate::state::{Command, Job, State};

/// Speeds that the leader has seen of the jobs with `use_idle_gpus`.
#[derive(Debug, Default)]
pub struct Observations {
    paces: Paces,
    hours: Hours,
}

impl Observations {
    /// Returns whether a training must do without workers because of its limit of hours.
    #[must_use]
    pub fn lacks_hours(&self, job: &Job) -> bool {
        !self.hours.of(job).allow_workers()
    }
}

/// Returns the next change of workers, with the command of its entry. `moves_jobs` tells whether the leader
/// moves running jobs, which may then want a worker's GPU.
#[must_use]
pub fn next_change(
    state: &State,
    liveness: &Liveness,
    observations: &mut Observations,
    step_of: StepOf<'_>,
    moves_jobs: bool,
    now_ms: u64,
) -> Option<(Command, WorkerChange)> {
    let Observations { paces, hours } = observations;
    paces.observe(state, step_of, now_ms);
    hours.observe(state, step_of, now_ms);
    let jobs = Taker::all(state, step_of, hours);
    // A job that can start at once needs no worker's GPU, and its start causes another call.
    let is_start = |command: &Command| matches!(command, Command::Assign { .. });
    if jobs.is_empty() || assignments_now(state, liveness, now_ms).iter().any(is_start) {
        return None;
    }
    let move_target = |then: &State, decided: &[Decision]| {
        let planned = || next_move(then, &agents(then, liveness), decided, step_of, now_ms);
        Some(moves_jobs.then(planned)??.to)
    };
    let outlook = Outlook::of(state, liveness, &move_target, now_ms);
    let round = Round { state, liveness, paces, jobs, outlook, now_ms };
    let alone = |change| (Command::Clock { now_ms }, change);
    round
        .end_for_other_work()
        .or_else(|| round.jobs.iter().find_map(|it| it.end_for_hours(state)))
        .map(alone)
        .or_else(|| round.further_worker())
        .or_else(|| round.end_for_other_workers().map(alone))
}

/// The jobs that have workers, and what other work wants.
struct Round<'a> {
    state: &'a State,
    liveness: &'a Liveness,
    paces: &'a Paces,
    jobs: Vec<Taker<'a>>,
    outlook: Outlook,
    now_ms: u64,
}

impl<'a> Round<'a> {
    fn workers(&self) -> impl Iterator<Item = (&'a Job, Holder<'a>)> {
        self.jobs
            .iter()
            .flat_map(|it| it.workers(self.state).into_iter().map(|worker| (it.job(), worker)))
    }

    fn end_for_other_work(&self) -> Option<WorkerChange> {
        self.outlook
            .leaving()
            .find_map(|(id, leave)| self.workers().find(|(_, it)| it.worker.id == id)?.1.end(leave))
    }

    /// Returns the jobs in the order in which they get further GPUs.
    fn in_order(&self, shares: &Shares<'_>) -> Vec<&Taker<'a>> {
        let mut jobs = Vec::from_iter(self.jobs.iter().filter(|it| it.may_grow(self.now_ms)));
        jobs.sort_by_key(|it| shares.order(it.job()));
        jobs
    }

    fn further_worker(&self) -> Option<(Command, WorkerChange)> {
        let Self { state, outlook, now_ms, .. } = self;
        let open = open_agents(state, self.liveness, *now_ms);
        let empty = Vec::from_iter(open.filter(|it| it.allocations.jobs() == 0));
        self.in_order(&Shares::of(state, *now_ms)).into_iter().find_map(|taker| {
            let idle =
                Vec::from_iter(empty.iter().copied().filter(|it| !outlook.wants(it, taker.job())));
            let user = &taker.job().spec.user;
            let is_allowed = outlook.allows_worker(state, user, state.gpus_in_use(user));
            is_allowed.then(|| taker.further_worker(state, &idle, self.paces, *now_ms))?
        })
    }

    /// Returns the end of a worker whose job owes its GPU to another. Workers in their last part count first,
    /// so that one debt ends one worker. Then the job that is furthest ahead gives its fastest GPU.
    fn end_for_other_workers(&self) -> Option<WorkerChange> {
        if self.jobs.len() < 2 || self.outlook.leaving().next().is_some() {
            return None;
        }
        let (mut shares, model) = (Shares::of(self.state, self.now_ms), self.state.speed_model());
        let mut workers = Vec::from_iter(self.workers());
        workers.sort_by_cached_key(|(giver, it)| {
            let goes_on = it.end(Leave::AfterPart).is_some();
            (goes_on, Reverse(shares.order(giver)), Reverse(model.card(it.agent).rank()))
        });
        for (giver, holder) in workers {
            let vram_bytes = holder.worker.lease()?.vram_bytes.0;
            let Some(taker) = self.in_order(&shares).into_iter().find(|taker| {
                let (user, gpus) = (&taker.job().spec.user, shares.gpus_beside(taker.job(), giver));
                shares.owes(giver, taker.job(), vram_bytes)
                    && self.outlook.allows_worker(self.state, user, gpus)
                    && self.could_replace(taker, &holder)
            }) else {
                continue;
            };
            if let Some(change) = holder.end(Leave::AfterPart) {
                return Some(change);
            }
            shares.pass(giver, taker.job(), vram_bytes);
        }
        None
    }

    /// Returns whether a job would get a worker on the GPU that another job's worker leaves.
    fn could_replace(&self, taker: &Taker<'_>, leaving: &Holder<'_>) -> bool {
        let mut then = self.state.clone();
        then.foresee_leaving(leaving.worker.id);
        let agent = then.agent(&leaving.agent.name).filter(|it| self.liveness.is_online(it));
        agent
            .is_some_and(|it| taker.further_worker(&then, &[it], self.paces, self.now_ms).is_some())
    }
}
