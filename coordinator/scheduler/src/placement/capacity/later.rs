//! Changes of the GPUs from one time of a forecast to the next.

use fleetune_shared::{AgentName, JobId};

use super::{GpuCapacity, Placement, PlacementState};
use crate::state::Reservation;

impl<'a> PlacementState<'a> {
    /// Starts to track the next change of each GPU.
    pub(in crate::placement) fn track_changes(&mut self) {
        let changes = self
            .capacities
            .iter()
            .enumerate()
            .map(|(number, capacity)| (capacity.change_ms(), number));
        self.changes = changes.collect();
    }

    /// Returns the time of the next change.
    pub(in crate::placement) fn change_ms(&self) -> Option<u64> {
        let (ms, _) = self.changes.first()?;
        (*ms < u64::MAX).then_some((*ms).max(self.now_ms))
    }

    /// Starts a round at another time. Returns the reservations that have ended by then.
    pub(in crate::placement) fn start_round(&mut self, now_ms: u64) -> Vec<Reservation> {
        self.now_ms = now_ms;
        self.anti_affinity_labels.clear();
        self.unplaceable.clear();
        self.hosts.start_round();
        self.unreservable.clear();
        for number in self.touched.drain(..) {
            self.capacities[number].clear_backfill();
        }
        let mut ended = Vec::new();
        while let Some((ms, number)) = self.changes.first().copied()
            && ms <= now_ms
        {
            ended.extend(self.end_jobs(number, |capacity| capacity.advance_to(now_ms)));
        }
        ended
    }

    /// Adds the reservation of a job that starts at this placement.
    pub(in crate::placement) fn add_job(
        &mut self,
        placement: &Placement,
        reservation: Reservation,
    ) {
        self.change(placement.capacity, |capacity| {
            capacity.allocations.to_mut().reserve(reservation);
        });
    }

    /// Removes a job from an agent's GPU.
    pub(in crate::placement) fn remove_job(
        &mut self,
        job: JobId,
        agent: &AgentName,
    ) -> Option<Reservation> {
        let number =
            self.capacities.binary_search_by(|capacity| capacity.agent.name.cmp(agent)).ok()?;
        self.end_jobs(number, |capacity| capacity.free(|reservation| reservation.job == job)).pop()
    }

    /// Ends jobs of a GPU, and frees their host memory.
    fn end_jobs(
        &mut self,
        number: usize,
        end: impl FnOnce(&mut GpuCapacity<'a>) -> Vec<Reservation>,
    ) -> Vec<Reservation> {
        let (agent, ended) = (self.capacities[number].agent, self.change(number, end));
        ended.iter().for_each(|reservation| self.hosts.release(agent, reservation.job));
        ended
    }

    /// Changes a GPU and updates the time of its next change.
    pub(super) fn change<T>(
        &mut self,
        number: usize,
        change: impl FnOnce(&mut GpuCapacity<'a>) -> T,
    ) -> T {
        let before = self.capacities[number].change_ms();
        let outcome = self.update_gpu(number, change);
        let after = self.capacities[number].change_ms();
        if before != after {
            self.changes.remove(&(before, number));
            self.changes.insert((after, number));
        }
        outcome
    }
}

impl GpuCapacity<'_> {
    /// Returns the time of the next change; `u64::MAX` if unknown.
    fn change_ms(&self) -> u64 {
        self.available_at_ms.or(self.first_end_ms).unwrap_or(u64::MAX)
    }

    /// Advances to `now_ms`: the GPU becomes available, or jobs end.
    fn advance_to(&mut self, now_ms: u64) -> Vec<Reservation> {
        if self.available_at_ms.take().is_some() {
            self.clear_backfill();
            self.recompute_available();
            return Vec::new();
        }
        self.free(|reservation| reservation.ends_ms.is_some_and(|ms| ms <= now_ms))
    }

    /// Removes the reservations for which `has_ended` returns `true`.
    fn free(&mut self, has_ended: impl Fn(&Reservation) -> bool) -> Vec<Reservation> {
        let ended = self.allocations.to_mut().free(has_ended);
        self.recompute_available();
        ended
    }

    /// Recomputes the memory and slots available now.
    fn recompute_available(&mut self) {
        self.vram_bytes_now = self.vram_bytes_usable.saturating_sub(self.allocations.vram_bytes);
        self.slots_now = self.agent.jobs_max().saturating_sub(self.allocations.jobs());
    }
}
