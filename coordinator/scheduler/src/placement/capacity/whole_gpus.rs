//! Whole GPUs for bookings while a plan is made.

use super::{Backfill, GpuCapacity, PlacementState};
use crate::state::bookings::booking::Booking;
use crate::state::{Job, State};

/// GPU of a booking in one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::placement) struct Claim {
    pub(in crate::placement) capacity: usize,
    /// Whether the booking starts now. Otherwise it holds the GPU until its jobs have ended.
    pub(in crate::placement) starts: bool,
}

/// Returns the GPUs that waiting bookings choose from.
pub(super) fn bookable(state: &State, capacities: &[GpuCapacity<'_>]) -> Vec<usize> {
    if !state.has_waiting_bookings() {
        return Vec::new();
    }
    (0..capacities.len()).filter(|number| state.is_bookable(capacities[*number].agent)).collect()
}

impl PlacementState<'_> {
    /// Gives a booking an idle GPU: of those that are lent for most of its time, and then of the
    /// fastest tier, the one with the least memory. Without one, holds the GPU that is expected to be
    /// idle first; later jobs then use it only if they end before that. Returns `None` if each
    /// suitable GPU is unavailable or reserved.
    pub(in crate::placement) fn claim(&mut self, booking: &Booking) -> Option<Claim> {
        let may_book = |number: &usize| {
            let capacity = &self.capacities[*number];
            let free = capacity.vram_bytes_usable + capacity.agent.offer.gpu.margin().0;
            capacity.slots_later > 0
                && booking.asked.vram_bytes.0 <= free
                && self.state.may_book(&booking.asked, capacity.agent)
        };
        let order = |number: &usize| {
            let capacity = &self.capacities[*number];
            let gpu = &capacity.agent.offer.gpu;
            let idle_ms = capacity.idle_ms(self.now_ms).unwrap_or(u64::MAX);
            let start_ms = capacity.idle_ms(self.now_ms).unwrap_or(self.now_ms);
            let end_ms = start_ms.saturating_add(self.state.booking_ms(booking));
            let until_ms = self.state.lent_until_ms(&capacity.agent.name, start_ms);
            let lost_ms = until_ms.map_or(0, |ms| end_ms.saturating_sub(ms));
            (idle_ms, capacity.allocations.jobs(), lost_ms, gpu.tier(), gpu.vram_bytes_total)
        };
        let number = self.bookable.iter().copied().filter(may_book).min_by_key(order)?;
        let idle_ms = self.capacities[number].idle_ms(self.now_ms);
        let starts = idle_ms.is_some() && self.capacities[number].allocations.jobs() == 0;
        // A job without an expected end may leave long before its time limit, and a booking cannot
        // preempt a job that has started meanwhile.
        let is_unmeasured = |job: &Job| job.lease().is_some() && job.ends_ms().is_none();
        let reservations = self.capacities[number].allocations.reservations.iter();
        let is_only_limit = reservations.filter_map(|it| self.state.job(it.job)).any(is_unmeasured);
        let backfill_until_ms = if is_only_limit { None } else { idle_ms };
        self.update_gpu(number, |capacity| {
            capacity.slots_later = 0;
            capacity.is_held = true;
            if starts {
                capacity.slots_now = 0;
            } else if capacity.backfill == Backfill::No {
                capacity.backfill = Backfill::Until(backfill_until_ms);
            }
        });
        self.touched.push(number);
        Some(Claim { capacity: number, starts })
    }

    /// Makes a GPU of a forecast unavailable until the end of the booking that starts on it.
    pub(in crate::placement) fn add_booking(&mut self, number: usize, end_ms: u64) {
        self.change(number, |capacity| capacity.available_at_ms = Some(end_ms));
    }
}

impl GpuCapacity<'_> {
    /// Returns when the GPU is expected to have no jobs; `None` if that is unknown, as it is after
    /// this round has reserved it for a job.
    fn idle_ms(&self, now_ms: u64) -> Option<u64> {
        if self.slots_later < self.agent.jobs_max() {
            return None;
        }
        let mut reservations = self.allocations.reservations.iter();
        reservations.try_fold(now_ms, |ms, reservation| Some(ms.max(reservation.ends_ms?)))
    }
}
