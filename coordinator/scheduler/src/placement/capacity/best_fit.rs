//! First pass of a round: the GPU that a job fits most tightly. It decides which jobs start.

use fleetune_shared::{AgentName, GpuTier};
use imbl::OrdSet;

use super::{CANDIDATES_MAX, GpuCapacity, Placement, PlacementState};
use crate::state::{Avoidance, Job, ResourceRequest};

/// Entry of the best-fit search: idle GPUs first, then the least available memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BestFitEntry {
    family: usize,
    /// Whether the GPU has jobs. Two jobs on one GPU slow each other down.
    shared: bool,
    vram_bytes_now: u64,
    capacity: usize,
}

/// Sort key of a placement: GPU with jobs, tier, time of copies from host memory, base model missing,
/// available memory, GPU index.
type Fit = (bool, GpuTier, u32, bool, u64, usize);

impl<'a> PlacementState<'a> {
    pub(super) fn best_fit_entry(&self, capacity: usize) -> Option<BestFitEntry> {
        let GpuCapacity { agent, family, vram_bytes_now, slots_now, .. } =
            self.capacities[capacity];
        let has_space = slots_now > 0 && vram_bytes_now >= self.need_min[family];
        let shared = slots_now < agent.jobs_max();
        has_space.then_some(BestFitEntry { family, shared, vram_bytes_now, capacity })
    }

    /// Returns the GPU on which the job can start now and leaves the most to later jobs. It prefers,
    /// in this order: an idle GPU, a faster tier, fewer streamed blocks, an agent that caches the base
    /// model, the least available memory. A job with automatic checkpointing prefers a GPU with all the memory it can
    /// use, but only among those that are equal in the first two.
    pub(in crate::placement) fn find_best_fit(
        &mut self,
        request: &'a ResourceRequest,
        job: &Job,
    ) -> Option<Placement> {
        if self.unplaceable.contains(request) {
            return None;
        }
        let base = job.spec.base().and_then(|base| self.state.caching_agents(base));
        let (needs, avoidance) = (self.needs(request), self.avoidance(request));
        let needs =
            || needs.iter().enumerate().filter_map(|(family, need)| Some((family, (*need)?)));
        let placements = needs()
            .filter_map(|(family, need)| self.tightest(request, family, need, base, avoidance));
        let Some((fit, placement)) = placements.min_by_key(|(order, _)| *order) else {
            self.unplaceable.insert(request);
            return None;
        };
        // Sizing is slow, so it runs only for jobs that fit a GPU.
        let preferred = needs().filter_map(|(family, need)| {
            let useful = self.useful_bytes(request, job, family);
            let adapts = useful > need;
            let (order, placement) =
                adapts.then(|| self.tightest(request, family, useful, base, avoidance))??;
            Some((order, Placement { useful: useful.max(placement.vram_bytes), ..placement }))
        });
        let preferred = preferred
            .filter(|(order, _)| (order.0, order.1) <= (fit.0, fit.1))
            .min_by_key(|(order, _)| *order);
        if let Some((_, preferred)) = preferred {
            return Some(preferred);
        }
        let family = self.capacities[placement.capacity].family;
        let useful = self.useful_bytes(request, job, family).max(placement.vram_bytes);
        Some(Placement { useful, ..placement })
    }

    /// Returns the best GPU of a family that has `wanted` bytes available, and that the job fits.
    fn tightest(
        &self,
        request: &ResourceRequest,
        family: usize,
        wanted: u64,
        holders: Option<&OrdSet<AgentName>>,
        avoidance: Avoidance,
    ) -> Option<(Fit, Placement)> {
        let enough = [false, true].into_iter().flat_map(|shared| {
            let first = BestFitEntry { family, shared, vram_bytes_now: wanted, capacity: 0 };
            let is_same =
                move |entry: &&BestFitEntry| entry.family == family && entry.shared == shared;
            self.best_fit.range(first..).take_while(is_same)
        });
        let placed = |entry: &BestFitEntry| {
            let capacity = &self.capacities[entry.capacity];
            let room = self.room_now(entry.capacity).avoiding(avoidance);
            let plan = self.state.fit(request, &room).ok()?;
            let need = plan.vram_bytes.0.max(wanted);
            let is_backfilled =
                self.backfill_fit(entry.capacity, request, need, plan.slowdown())?;
            let is_cached = holders.is_some_and(|agents| agents.contains(&capacity.agent.name));
            let BestFitEntry { shared, vram_bytes_now, capacity: number, .. } = *entry;
            let tier = capacity.agent.offer.gpu.tier();
            let placement = Placement::of(number, &plan, is_backfilled);
            let copies = plan.level.map_or(0, |level| level.added_percent);
            Some(((shared, tier, copies, !is_cached, vram_bytes_now, number), placement))
        };
        let mut fitting = enough.filter_map(placed);
        // GPUs with equal memory may differ in their bus, so the order of the index is not enough.
        if request.host.streaming.is_some() {
            return fitting.take(CANDIDATES_MAX).min_by_key(|(order, _)| *order);
        }
        let first = fitting.next()?;
        let ((shared, _, _, is_missing, ..), _) = first;
        if holders.is_none() || !is_missing {
            return Some(first);
        }
        let mut equal = fitting.take_while(|(order, _)| order.0 == shared);
        Some(equal.find(|(order, _)| !order.3).unwrap_or(first))
    }
}
