//! Second pass of a round: a placed job changes to the remaining GPU on which it ends first.
//!
//! The *cost* of a GPU is the job's time there, with the fetch of its base, plus the delay to the
//! jobs that it joins. Its unit is the time of the job's steps alone on a card of rank 1.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::AgentName;

use super::{Backfill, CANDIDATES_MAX, GpuCapacity, Placement, PlacementState};
use crate::placement::{NEAR_TIE, Policy};
use crate::state::speed::{CardSpeed, Evidence};
use crate::state::{Agent, GpuPlan, Job, ResourceRequest, State};

/// Assumed time of a job of unknown length. It only weighs the fetch of the base against speed.
const UNKNOWN_RUN_MS: u64 = 3_600_000;
/// Maximum number of faster GPUs that a job looks at only because their jobs may end soon.
const BUSY_CANDIDATES_MAX: usize = 8;
/// Leading bits of a card's rank that count, so that a large fleet has few cohorts.
const RANK_BITS: u32 = 6;
/// Parts of the unit in which costs are counted.
const COST_SCALE: u64 = 1 << 30;

/// GPUs of one family with the same speed and number of jobs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cohort {
    /// Cost without the fetch and the other jobs.
    alone: u64,
    jobs: u32,
    family: usize,
}

impl Cohort {
    /// Returns the cohort of a GPU with this number of other jobs.
    fn of(state: &State, capacity: &GpuCapacity<'_>, jobs: u32) -> Self {
        Self::at_speed(state.speed_model().card(capacity.agent).for_placement(), capacity, jobs)
    }

    fn at_speed(card: CardSpeed, capacity: &GpuCapacity<'_>, jobs: u32) -> Self {
        let rank = card.rank();
        let dropped = (rank.ilog2() + 1).saturating_sub(RANK_BITS);
        let alone = COST_SCALE / u64::from((rank >> dropped) << dropped);
        Self { alone, jobs, family: capacity.family }
    }

    /// Returns the cost without the fetch, if all other jobs stay. Jobs take turns: each other job
    /// delays this one by its time, and loses as much.
    fn cost(self) -> u64 {
        self.alone * (1 + 2 * u64::from(self.jobs))
    }
}

/// Converts between a job's costs and times.
#[derive(Clone, Copy)]
struct Scale {
    /// Cost of its steps on some GPU, and their time there.
    alone: u64,
    run_ms: u64,
    /// Time of the download of its base.
    fetch_ms: u64,
}

impl Scale {
    fn cost(self, ms: u64) -> u64 {
        self.alone.saturating_mul(ms) / self.run_ms
    }

    fn ms(self, cost: u64) -> u64 {
        self.run_ms.saturating_mul(cost) / self.alone.max(1)
    }
}

/// GPUs with their available memory, by cohort, fastest first.
#[derive(Default)]
pub(super) struct SpeedIndex(BTreeMap<Cohort, BTreeSet<(u64, usize)>>);

impl SpeedIndex {
    pub(super) fn insert(&mut self, state: &State, number: usize, capacity: &GpuCapacity<'_>) {
        let cohort = Cohort::of(state, capacity, capacity.jobs_now());
        self.0.entry(cohort).or_default().insert((capacity.vram_bytes_now, number));
    }

    pub(super) fn remove(&mut self, state: &State, number: usize, capacity: &GpuCapacity<'_>) {
        let cohort = Cohort::of(state, capacity, capacity.jobs_now());
        let Some(gpus) = self.0.get_mut(&cohort) else { return };
        gpus.remove(&(capacity.vram_bytes_now, number));
        if gpus.is_empty() {
            self.0.remove(&cohort);
        }
    }
}

/// GPU to which a job could change. The order of the fields breaks near ties.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    jobs: u32,
    fetch: u64,
    vram_bytes_now: u64,
    cost: u64,
    capacity: usize,
}

fn is_clearly_less(cost: u64, other: u64) -> bool {
    cost as f64 * NEAR_TIE < other as f64
}

impl<'a> PlacementState<'a> {
    /// Changes the placement of a job if another GPU costs clearly less, and returns that GPU's
    /// agent. A server has no end and the CPU computes a merge, so these stay.
    pub(in crate::placement) fn change_to_earliest_end(
        &mut self,
        placement: &mut Placement,
        request: &'a ResourceRequest,
        job: &Job,
    ) -> Option<AgentName> {
        let here = &self.capacities[placement.capacity];
        let stays = placement.is_backfilled || here.is_held || request.is_server;
        if self.is_full() || stays || job.spec.kind().merges() {
            return None;
        }
        let (capacity, plan) = self.cheapest(here, request, job)?;
        self.take_back(placement, request, job.id);
        let family = self.capacities[capacity].family;
        let useful = self.useful_bytes(request, job, family).max(plan.vram_bytes.0);
        *placement = Placement { useful, ..Placement::of(capacity, &plan, false) };
        Some(self.place(placement, request, job.id))
    }

    /// Returns the best of the GPUs that cost clearly less than `here`, and that nothing waits for.
    fn cheapest(
        &self,
        here: &GpuCapacity<'a>,
        request: &ResourceRequest,
        job: &Job,
    ) -> Option<(usize, GpuPlan)> {
        let holders = job.spec.base().and_then(|base| self.state.caching_agents(base));
        let card = self.card_for(job, here.agent);
        let own = Cohort::at_speed(card, here, here.jobs_now() - 1);
        let scale = LazyCell::new(|| self.scale(card, own.alone, job));
        let fetch_on = |agent: &Agent| {
            // A base that no agent caches takes equally long everywhere. The try of a card is worth
            // a download.
            let is_free = holders.is_none_or(|it| it.contains(&agent.name))
                || self.tries(job, self.state.speed_model().card(agent));
            if is_free { 0 } else { scale.cost(scale.fetch_ms) }
        };
        let cost_here = own.cost().saturating_add(fetch_on(here.agent));
        let (avoidance, is_own) = (self.avoidance(request), |id| id == job.id);
        let (mut least, mut candidates, mut busy_left) =
            (cost_here, Vec::new(), BUSY_CANDIDATES_MAX);
        for (cohort, gpus) in &self.by_speed.0 {
            let competes = |cost| is_clearly_less(cost, cost_here) && !is_clearly_less(least, cost);
            if !competes(cohort.alone) {
                break;
            }
            // Between cards of one speed the number of jobs decides, which spreads them evenly.
            let weighs_jobs = cohort.jobs > 0 && is_clearly_less(cohort.alone, own.alone);
            // A faster card that loses with its jobs may still win if they end soon.
            let loses_if_jobs_stay = !competes(cohort.cost());
            if loses_if_jobs_stay && (!weighs_jobs || busy_left == 0) {
                continue;
            }
            let gpus_max = if loses_if_jobs_stay { busy_left } else { CANDIDATES_MAX };
            let Some(need) = self.state.need(request, self.families[cohort.family]) else {
                continue;
            };
            let (need, jobs) = (need.0, cohort.jobs);
            for &(vram_bytes_now, capacity) in gpus.range((need, 0)..).take(gpus_max) {
                busy_left -= usize::from(loses_if_jobs_stay);
                let there = &self.capacities[capacity];
                let fetch = fetch_on(there.agent);
                let cohort = Cohort::at_speed(self.card_for(job, there.agent), there, jobs);
                let cost = if weighs_jobs {
                    self.shared_cost(there, cohort, *scale)
                } else {
                    cohort.cost()
                };
                let cost = cost.saturating_add(fetch);
                if is_clearly_less(cost, cost_here)
                    && there.backfill == Backfill::No
                    && let Ok(plan) = self
                        .state
                        .fit(request, &self.room_now(capacity).without(&is_own).avoiding(avoidance))
                    && !there.agent.health.is_on_probation()
                    && !self.rests_on_assumed_speed(job, here, there)
                    && !self.closes_early(job, here.agent, there.agent, || scale.ms(cost))
                {
                    least = least.min(cost);
                    candidates
                        .push((Candidate { jobs, fetch, vram_bytes_now, cost, capacity }, plan));
                    if fetch == 0 {
                        break;
                    }
                }
            }
        }
        candidates.retain(|(it, _)| !is_clearly_less(least, it.cost));
        let (best, plan) = candidates.into_iter().min_by(|a, b| a.0.cmp(&b.0))?;
        Some((best.capacity, plan))
    }

    /// Returns a card with the speed that counts for a job.
    fn card_for(&self, job: &Job, agent: &Agent) -> CardSpeed {
        let card = self.state.speed_model().card_for(job, agent);
        if self.tries(job, card) { card.for_placement() } else { card }
    }

    /// Returns whether a job may go to a card in order to time it. Only a job with steps does that.
    fn tries(&self, job: &Job, card: CardSpeed) -> bool {
        if !card.is_untried() || !job.work_kind().has_steps() {
            return false;
        }
        if !card.is_passed_over() {
            return true;
        }
        // The card is probably as slow as before, and the job must not be stranded there.
        let ms = self.run_ms(job, card).unwrap_or(u64::MAX);
        if self.state.limits_of_job(&job.spec).job_ms_max.is_some_and(|max| ms > max) {
            return false;
        }
        // A long job moves on afterwards, but never to a temporary agent.
        let is_temporary = |it: &Agent| it.present && self.state.is_temporary(&it.name);
        ms <= Policy::RUN_MS_MIN || !self.state.agents().any(is_temporary)
    }

    /// Returns the time of a job's steps alone on a card.
    fn run_ms(&self, job: &Job, card: CardSpeed) -> Option<u64> {
        let work = self.state.speed_model().cost(job.work_kind());
        let steps = job.steps_left().or_else(|| work.typical_steps())?;
        Some(work.time(steps, card, true, 0)?.run_ms.max(1))
    }

    /// Returns the scale of a job whose steps cost `alone` on a card.
    fn scale(&self, card: CardSpeed, alone: u64, job: &Job) -> Scale {
        let run_ms = self.run_ms(job, card).unwrap_or(UNKNOWN_RUN_MS);
        Scale { alone, run_ms, fetch_ms: self.state.speed_model().cost(job.work_kind()).fetch_ms() }
    }

    /// Returns the cost of a GPU without the fetch. Its jobs count until their expected ends, and
    /// wholly if they have none, are overdue or come in this round.
    fn shared_cost(&self, gpu: &GpuCapacity<'_>, cohort: Cohort, scale: Scale) -> u64 {
        let overlaps = gpu.sharers(self.state).map(|it| {
            let left_ms = it.ends_ms.and_then(|ms| ms.checked_sub(self.now_ms));
            left_ms.map_or(cohort.alone, |ms| scale.cost(ms).min(cohort.alone))
        });
        let jobs = cohort.jobs.saturating_sub(gpu.allocations.jobs());
        let beside_new = Cohort { jobs, ..cohort };
        beside_new.cost() + 2 * overlaps.sum::<u64>()
    }

    /// Returns whether the hours of `there` end before those of `here`, and before a job of `ms` has
    /// ended or, if it resumes, has had [`Policy::RUN_MS_MIN`].
    fn closes_early(
        &self,
        job: &Job,
        here: &Agent,
        there: &Agent,
        ms: impl FnOnce() -> u64,
    ) -> bool {
        let until = |agent: &Agent| self.state.lent_until_ms(&agent.name, self.now_ms);
        let Some(closes_ms) = until(there) else { return false };
        let ms_max = if job.spec.kind().resumes() { Policy::RUN_MS_MIN } else { u64::MAX };
        closes_ms < self.now_ms.saturating_add(ms().min(ms_max))
            && until(here).is_none_or(|own_ms| closes_ms < own_ms)
    }

    /// Returns whether only an assumed speed speaks for a slower tier, or for more jobs on one GPU.
    fn rests_on_assumed_speed(
        &self,
        job: &Job,
        here: &GpuCapacity<'_>,
        there: &GpuCapacity<'_>,
    ) -> bool {
        let model = self.state.speed_model();
        let is_assumed = |agent: &Agent| {
            model.is_empty()
                || model.card(agent).is_untried()
                || model.cost(job.work_kind()).evidence(model.card(agent)) == Evidence::Assumed
        };
        let seems_worse = there.jobs_now() >= here.jobs_now()
            || there.agent.offer.gpu.tier() > here.agent.offer.gpu.tier();
        seems_worse && (is_assumed(here.agent) || is_assumed(there.agent))
    }
}

impl GpuCapacity<'_> {
    /// Returns the number of its jobs, with those of this round.
    fn jobs_now(&self) -> u32 {
        self.agent.jobs_max() - self.slots_now
    }
}
