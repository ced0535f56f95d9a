//! Moves that free a large GPU. A job of 6 GiB runs on the only card of 24 GiB, a job of 18 GiB waits,
//! and a card of 10 GiB idles: the small job moves there, and both run.

use std::collections::HashSet;

use fleetune_shared::AgentName;

use super::Search;
use super::candidate::{Candidate, SLOWDOWN_MAX, Target};
use crate::placement::{Decision, Policy};
use crate::state::moves::{Move, MoveCause};
use crate::state::{Agent, Avoidance, FairShareQueue, Job, ResourceRequest, Room};

/// Maximum number of waiting jobs that a plan examines, with those that no GPU could hold.
const WAITING_JOBS_MAX: usize = 256;

impl<'a> Search<'a> {
    /// Returns a move that lets one of the first waiting jobs start. It follows the queue in the
    /// order of the round that made the `decisions`.
    pub(super) fn for_room(&mut self, decisions: &[Decision]) -> Option<Move> {
        let state = self.state;
        let mut queue = FairShareQueue::new(state, self.now_ms);
        // Targets only get fewer, so a running job that has found none is not tried again.
        let mut tried = HashSet::new();
        // GPUs that are free soon. Each spares one waiting job the move.
        let mut awaited: HashSet<&AgentName> = HashSet::new();
        let mut turns = 0;
        for _ in 0..WAITING_JOBS_MAX {
            let queued = queue.next().filter(|_| turns < Policy::BACKFILL_RESERVATIONS_MAX)?;
            let (waiting, request) = (state.job(queued.job)?, &queued.class.request);
            let decision = decisions.iter().find(|decision| match decision {
                Decision::Place { job, .. } | Decision::Wait { job, .. } => *job == waiting.id,
                Decision::Book { .. } => false,
            });
            if decision.is_none() && !self.examined.iter().any(|it| self.could_hold(it, request)) {
                // No move helps it. Without `skip`, the queue also drops the jobs with equal needs.
                continue;
            }
            turns += 1;
            if let Some(Decision::Place { agent, vram_bytes, .. }) = decision {
                // It starts anyway, and keeps its GPU against the jobs behind it.
                self.targets.retain(|it| it.agent.name != *agent);
                queue.place(&queued, vram_bytes.0);
                continue;
            }
            queue.skip(&queued);
            let preempts =
                matches!(decision, Some(Decision::Wait { victims, .. }) if !victims.is_empty());
            if preempts || state.has_pending_preemption(waiting.id) {
                continue;
            }
            let found = self.candidates.iter().find_map(|it| {
                let helps = it.job.priority() <= queued.class.priority
                    && self.fits(request, it.agent, it.job.id)
                    && tried.insert(it.job.id);
                if helps { Some((it, self.smaller_target(it)?)) } else { None }
            });
            let Some((candidate, target)) = found else { continue };
            let free_soon = self.busy.iter().copied().find(|it| {
                self.is_free_soon(it, waiting)
                    && it.name != candidate.agent.name
                    && !awaited.contains(&it.name)
                    && self.could_hold(it, request)
            });
            let Some(free_soon) = free_soon else {
                return Some(candidate.move_to(target, MoveCause::Room { waiting: waiting.id }));
            };
            awaited.insert(&free_soon.name);
            tried.remove(&candidate.job.id);
        }
        None
    }

    /// Returns whether a GPU takes a request once its jobs have ended.
    fn could_hold(&self, agent: &Agent, request: &ResourceRequest) -> bool {
        let room = Room::without_jobs(agent).avoiding(Avoidance::At(self.now_ms));
        self.state.fit(request, &room).is_ok() && self.state.is_open(agent, self.now_ms)
    }

    /// Returns whether all jobs of a GPU are expected to leave it within [`Policy::RUN_MS_MIN`]: by
    /// their end, or as servers that yield to the waiting job. Neither counts once it is overdue.
    fn is_free_soon(&self, agent: &Agent, waiting: &Job) -> bool {
        let is_near = |ms: u64| ms.abs_diff(self.now_ms) <= Policy::RUN_MS_MIN;
        agent.allocations.reservations.iter().all(|it| {
            let yields = is_near(it.since_ms.max(waiting.submitted_ms))
                && self.state.job(it.job).is_some_and(|job| job.spec.kind().serves());
            yields || it.ends_ms.is_some_and(is_near)
        })
    }

    /// Returns the fastest smaller GPU for a job, but none of a slower tier or far too slow.
    fn smaller_target(&self, candidate: &Candidate<'_>) -> Option<&Target<'a>> {
        let own = &candidate.agent.offer.gpu;
        self.targets.iter().find(|target| {
            let gpu = &target.agent.offer.gpu;
            gpu.vram_bytes_total < own.vram_bytes_total
                && gpu.tier() <= own.tier()
                && candidate.slowdown_on(target).is_none_or(|it| it <= SLOWDOWN_MAX)
                && self.can_move(candidate, target)
        })
    }
}
