//! Backfill reservations of waiting jobs, and the later jobs that they admit.

use std::cmp::Reverse;

use fleetune_shared::JobId;

use super::{Backfill, GpuCapacity, PlacementState};
use crate::state::queue::fit::HostUsage;
use crate::state::{Agent, GpuPlan, Job, Obstacle, Reservation, ResourceRequest};

/// Sort key of a backfill reservation: expected start, memory available now and later, GPU index.
type Start = (u64, Reverse<u64>, Reverse<u64>, usize);

impl<'a> PlacementState<'a> {
    /// Adds a backfill reservation for a waiting job: on the GPU with the earliest expected start,
    /// or else on the one with the most available memory. Returns its agent and the job's host memory
    /// there; `None` if no remaining GPU could ever run the job.
    pub(in crate::placement) fn reserve_backfill(
        &mut self,
        request: &'a ResourceRequest,
        job: &Job,
    ) -> Option<(&'a Agent, HostUsage)> {
        if self.unreservable.contains(request) {
            return None;
        }
        let preemptor = self.state.has_pending_preemption(job.id).then_some(job.id);
        let (needs, avoidance) = (self.needs(request), self.avoidance(request));
        let mut best: Option<(Start, GpuPlan)> = None;
        let mut crowded = None;
        for (number, change_ms) in self.candidates() {
            let capacity = &self.capacities[number];
            // Candidates are sorted by their next change: the remaining ones cannot be available
            // sooner.
            if best.as_ref().is_some_and(|((ms, ..), _)| *ms < change_ms) {
                break;
            }
            let Some(need) = needs[capacity.family] else { continue };
            let GpuCapacity { vram_bytes_now, vram_bytes_later, .. } = *capacity;
            let order = |ms| (ms, Reverse(vram_bytes_now), Reverse(vram_bytes_later), number);
            let start_ms_min = capacity.start_ms_min(preemptor, self.now_ms);
            // Most GPUs lose by this bound alone. Reading their agents would miss the CPU's cache.
            let earliest = order(start_ms_min.unwrap_or(u64::MAX));
            let loses = best.as_ref().is_some_and(|(best, _)| *best < earliest);
            if need > vram_bytes_later || capacity.slots_later == 0 || loses {
                continue;
            }
            let runs_here = |job| capacity.allocations.reservations.iter().any(|it| it.job == job);
            let room = self.room_later(number).without(&runs_here).avoiding(avoidance);
            let plan = match self.state.fit(request, &room) {
                Ok(plan) => plan,
                // The job waits for other GPUs' jobs to free host memory, so this GPU need not idle.
                Err(Obstacle::HostHeld { .. }) => {
                    crowded = crowded.or(Some(capacity.agent));
                    continue;
                }
                Err(_) => continue,
            };
            let need = plan.vram_bytes.0;
            let start_ms =
                start_ms_min.and_then(|_| capacity.start_ms(need, preemptor, self.now_ms));
            let order = order(start_ms.unwrap_or(u64::MAX));
            if best.as_ref().is_none_or(|(best, _)| order < *best) {
                best = Some((order, plan));
            }
        }
        let Some(((start_ms, .., number), plan)) = best else {
            self.unreservable.insert(request);
            let agent = crowded?;
            return Some((agent, self.state.plan_on(request, agent)?.host_usage()));
        };
        let capacity = &mut self.capacities[number];
        capacity.vram_bytes_later -= plan.vram_bytes.0;
        capacity.slots_later -= 1;
        let start_ms = (start_ms < u64::MAX).then_some(start_ms);
        if capacity.backfill == Backfill::No {
            capacity.backfill = Backfill::Until(start_ms);
        }
        self.touched.push(number);
        Some((capacity.agent, plan.host_usage()))
    }

    /// Returns the GPUs with the time of their next change, sorted by it if it is tracked.
    fn candidates(&self) -> impl Iterator<Item = (usize, u64)> {
        let all = if self.changes.is_empty() { 0..self.capacities.len() } else { 0..0 };
        all.map(|capacity| (capacity, 0))
            .chain(self.changes.iter().map(|(ms, capacity)| (*capacity, *ms)))
    }

    /// Returns whether a job that fits a GPU now must end before the waiting jobs start; `None` if it
    /// would delay them. Its steps take `slowdown` times as long there because of streamed blocks.
    pub(super) fn backfill_fit(
        &self,
        number: usize,
        request: &ResourceRequest,
        need: u64,
        slowdown: f64,
    ) -> Option<bool> {
        let capacity = &self.capacities[number];
        if need <= capacity.vram_bytes_later && capacity.slots_later > 0 {
            return Some(false);
        }
        let Backfill::Until(Some(start_ms)) = capacity.backfill else { return None };
        let ms = self.state.speed_model().ms_at_most(request.work, capacity.agent)?;
        let ms = (ms as f64 * slowdown) as u64;
        (self.now_ms.saturating_add(ms) <= start_ms).then_some(true)
    }
}

impl GpuCapacity<'_> {
    /// Returns a lower bound of [`Self::start_ms`]; `None` if the start of a waiting job is unknown.
    fn start_ms_min(&self, preemptor: Option<JobId>, now_ms: u64) -> Option<u64> {
        let end_ms = if preemptor.is_some() { now_ms } else { self.first_end_ms?.max(now_ms) };
        // With an earlier waiting job on the same GPU the start is unknown.
        (self.backfill == Backfill::No).then_some(end_ms)
    }

    /// Returns when `need` bytes are expected to be available for the first waiting job. If the job is
    /// `preemptor`, jobs preempted for it count as ended.
    fn start_ms(&self, need: u64, preemptor: Option<JobId>, now_ms: u64) -> Option<u64> {
        let allocations = &self.allocations;
        let end = |reservation: &Reservation| match reservation.preempted_by {
            Some(waiting) if preemptor == Some(waiting) => Some(now_ms),
            _ => reservation.ends_ms.map(|ms| ms.max(now_ms)),
        };
        let mut ends: Vec<_> = allocations
            .reservations
            .iter()
            .filter_map(|p| end(p).map(|ms| (ms, p.vram_bytes)))
            .collect();
        ends.sort_unstable();
        let (mut available, mut slots) = (self.vram_bytes_now, self.slots_now);
        ends.into_iter().find_map(|(ms, bytes)| {
            available += bytes;
            slots += 1;
            (available >= need && slots > 0).then_some(ms)
        })
    }
}
