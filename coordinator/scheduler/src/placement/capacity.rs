//! Memory and slots of the fleet's GPUs while a plan is made, now and after running jobs end. A
//! forecast advances the same data from one time to the next.

pub(super) mod whole_gpus;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use fleetune_shared::{AgentName, BlobHash, ByteSize, Device, GpuFamily, GpuTier, JobId};
use imbl::OrdSet;

use super::hosts::Hosts;
use crate::calibration::JobKey;
use crate::state::bookings::BookingLookups;
use crate::state::{Agent, Allocations, Job, Reservation, ResourceRequest, State};

pub(super) struct PlacementState<'a> {
    state: &'a State,
    now_ms: u64,
    /// Sorted by agent name.
    capacities: Vec<GpuCapacity<'a>>,
    pub(super) hosts: Hosts<'a>,
    /// Distinct families of these GPUs.
    families: Vec<GpuFamily>,
    /// GPUs that could run some waiting job now.
    best_fit: BTreeSet<BestFitEntry>,
    /// Minimum need of any waiting job, by family.
    need_min: Vec<u64>,
    /// Anti-affinity labels added by this plan, by GPU.
    anti_affinity_labels: BTreeMap<usize, Vec<&'a str>>,
    /// Resource requests that fit no GPU now. Available memory only shrinks during a plan.
    unplaceable: HashSet<&'a ResourceRequest>,
    /// Resource requests for which no backfill reservation is possible.
    unreservable: HashSet<&'a ResourceRequest>,
    /// Memory that jobs with a resource request can use. Cached, as sizing is slow.
    useful: HashMap<(&'a ResourceRequest, Device), ByteSize>,
    /// GPUs by the time of their next change; empty while only one plan is made.
    changes: BTreeSet<(u64, usize)>,
    /// GPUs with new jobs or backfill reservations in this round.
    touched: Vec<usize>,
    /// GPUs that can be booked; empty while no booking waits.
    bookable: Vec<usize>,
}

/// Memory and slots of a GPU. Backfill reservations scan all GPUs, so the fields they read first
/// are stored inline.
pub(super) struct GpuCapacity<'a> {
    pub(super) agent: &'a Agent,
    /// Reservations on the GPU: those of the agent, or those of a forecast.
    pub(super) allocations: Cow<'a, Allocations>,
    /// Copy of `allocations.first_end_ms`, which [`PlacementState::update_gpu`] keeps equal.
    first_end_ms: Option<u64>,
    /// Time at which the GPU becomes available, if it is not.
    available_at_ms: Option<u64>,
    /// Index of the GPU family.
    pub(super) family: usize,
    /// Memory available now, in bytes.
    pub(super) vram_bytes_now: u64,
    pub(super) slots_now: u32,
    /// Memory available after all running jobs have ended, less backfill reservations and the jobs
    /// added by this plan.
    vram_bytes_later: u64,
    slots_later: u32,
    backfill: Backfill,
    /// Memory for jobs while the GPU is available, without that of other programs.
    vram_bytes_usable: u64,
    /// Whether a booking waits for the end of its jobs in this round.
    pub(super) is_held: bool,
}

/// State of backfill reservations on a GPU.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backfill {
    No,
    /// Reserved from the expected start of the first waiting job, if known.
    Until(Option<u64>),
}

/// Entry of the best-fit search: idle GPUs first, then the least available memory, then the fastest
/// GPU.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BestFitEntry {
    family: usize,
    /// Whether the GPU has jobs. Two jobs on one GPU slow each other down.
    shared: bool,
    vram_bytes_now: u64,
    speed: Reverse<u64>,
    capacity: usize,
}

/// Sort key of a placement: GPU with jobs, tier, base model missing, available memory, speed, GPU
/// index.
type Fit = (bool, GpuTier, bool, u64, Reverse<u64>, usize);

/// Sort key of a backfill reservation: expected start, memory available now and later, GPU index.
type Start = (u64, Reverse<u64>, Reverse<u64>, usize);

/// Placement of a job.
pub(super) struct Placement {
    pub(super) capacity: usize,
    pub(super) vram_bytes: u64,
    /// Memory the job can use there, at least `vram_bytes`.
    useful: u64,
    /// Whether the job fits only because it ends before the waiting jobs start.
    is_backfilled: bool,
}

impl<'a> PlacementState<'a> {
    /// Creates the data for GPUs, each with the time at which it becomes available (`None`: now).
    pub(super) fn new(
        state: &'a State,
        offered: impl Iterator<Item = (&'a Agent, Option<u64>)>,
        now_ms: u64,
    ) -> Self {
        // Needs with the same correction factor have the same order as their estimates.
        let mut smallest_needs = BTreeMap::new();
        for request in state.resource_requests() {
            for (device, need) in &request.needs {
                let need_min =
                    smallest_needs.entry((*device, request.estimate_key)).or_insert(u64::MAX);
                *need_min = (*need).min(*need_min);
            }
        }
        let (mut places, mut families) = (BTreeMap::new(), Vec::new());
        let mut capacities = Vec::new();
        if !smallest_needs.is_empty() || state.has_waiting_bookings() {
            capacities.extend(offered.map(|(agent, available_at_ms)| {
                let place = *places.entry(agent.family).or_insert_with(|| {
                    families.push(agent.family);
                    families.len() - 1
                });
                GpuCapacity::new(state, agent, place, available_at_ms)
            }));
        }
        let need_min = |family: &GpuFamily| {
            let of = |((device, estimate_key), bytes): (&(Device, Option<JobKey>), &u64)| {
                let correction =
                    || state.correction(*estimate_key, *family).times(ByteSize(*bytes)).0;
                (*device == family.device).then(correction)
            };
            smallest_needs.iter().filter_map(of).min().unwrap_or(u64::MAX)
        };
        let need_min = families.iter().map(need_min).collect();
        let mut fleet = Self {
            state,
            now_ms,
            bookable: whole_gpus::bookable(state, &capacities),
            capacities,
            families,
            hosts: Hosts::for_requests(state, state.resource_requests()),
            best_fit: BTreeSet::new(),
            need_min,
            anti_affinity_labels: BTreeMap::new(),
            unplaceable: HashSet::new(),
            unreservable: HashSet::new(),
            useful: HashMap::new(),
            changes: BTreeSet::new(),
            touched: Vec::new(),
        };
        fleet.best_fit = (0..fleet.capacities.len())
            .filter_map(|capacity| fleet.best_fit_entry(capacity))
            .collect();
        fleet
    }

    /// Returns whether no waiting job fits any GPU.
    pub(super) fn is_full(&self) -> bool {
        self.best_fit.is_empty()
    }

    pub(super) fn capacities(&self) -> &[GpuCapacity<'a>] {
        &self.capacities
    }

    fn best_fit_entry(&self, capacity: usize) -> Option<BestFitEntry> {
        let GpuCapacity { agent, family, vram_bytes_now, slots_now, .. } =
            self.capacities[capacity];
        let has_space = slots_now > 0 && vram_bytes_now >= self.need_min[family];
        let shared = slots_now < agent.jobs_max();
        has_space.then_some(BestFitEntry {
            family,
            shared,
            vram_bytes_now,
            speed: Reverse(agent.speed),
            capacity,
        })
    }

    /// Returns the memory that this request needs, by GPU family.
    fn needs(&self, request: &ResourceRequest) -> Vec<Option<u64>> {
        let need = |family: &GpuFamily| self.state.need(request, *family).map(|bytes| bytes.0);
        self.families.iter().map(need).collect()
    }

    /// Returns the GPUs of agents where an attempt of this job failed, if another agent could run
    /// it now or later.
    pub(super) fn avoided(&self, request: &ResourceRequest) -> Vec<usize> {
        if request.avoids.is_empty() {
            return Vec::new();
        }
        let avoids = |capacity: &GpuCapacity<'_>| {
            request.avoids_until(&capacity.agent.name, self.now_ms).is_some()
        };
        let could_run = |capacity: &GpuCapacity<'_>| {
            let need = self.state.need(request, capacity.agent.family);
            let fits = need.is_some_and(|need| need <= capacity.agent.offer.usable());
            fits && capacity.available_at_ms.is_none() && request.suits(capacity.agent)
        };
        if !self.capacities.iter().any(|capacity| !avoids(capacity) && could_run(capacity)) {
            return Vec::new();
        }
        let capacities = self.capacities.iter().enumerate();
        capacities.filter(|(_, capacity)| avoids(capacity)).map(|(number, _)| number).collect()
    }

    /// Returns the GPU on which the job can start now. It prefers, in this order: an idle GPU, a
    /// faster tier, an agent that caches the base model, the least available memory, the highest
    /// speed. A job with automatic checkpointing prefers a GPU with all the memory it can use, but
    /// only among those that are equal in the first two.
    pub(super) fn find_best_fit(
        &mut self,
        request: &'a ResourceRequest,
        job: &Job,
    ) -> Option<Placement> {
        if self.unplaceable.contains(request) {
            return None;
        }
        let base = job.spec.base().and_then(|base| self.state.caching_agents(base));
        let (needs, avoided) = (self.needs(request), self.avoided(request));
        let needs =
            || needs.iter().enumerate().filter_map(|(family, need)| Some((family, (*need)?)));
        let placements = needs()
            .filter_map(|(family, need)| self.tightest(request, family, need, base, &avoided));
        let Some((fit, placement)) = placements.min_by_key(|(order, _)| *order) else {
            self.unplaceable.insert(request);
            return None;
        };
        // Sizing is slow, so it runs only for jobs that fit a GPU.
        let mut sized = std::mem::take(&mut self.useful);
        let mut useful = |family: usize| {
            let family = self.families[family];
            let size = || job.vram_bytes_useful(family.device).unwrap_or(ByteSize(0));
            let bytes = *sized.entry((request, family.device)).or_insert_with(size);
            self.state.correction(request.estimate_key, family).times(bytes).0
        };
        let preferred = needs().filter_map(|(family, need)| {
            let useful = useful(family);
            let adapts = useful > need;
            let (order, placement) =
                adapts.then(|| self.tightest(request, family, useful, base, &avoided))??;
            Some((order, Placement { vram_bytes: need, useful, ..placement }))
        });
        let preferred = preferred
            .filter(|(order, _)| (order.0, order.1) <= (fit.0, fit.1))
            .min_by_key(|(order, _)| *order);
        let placement = preferred.map_or_else(
            || Placement {
                useful: useful(self.capacities[placement.capacity].family)
                    .max(placement.vram_bytes),
                ..placement
            },
            |(_, preferred)| preferred,
        );
        self.useful = sized;
        Some(placement)
    }

    fn tightest(
        &self,
        request: &ResourceRequest,
        family: usize,
        need: u64,
        holders: Option<&OrdSet<AgentName>>,
        avoided: &[usize],
    ) -> Option<(Fit, Placement)> {
        let enough = [false, true].into_iter().flat_map(|shared| {
            let speed = Reverse(u64::MAX);
            let first = BestFitEntry { family, shared, vram_bytes_now: need, speed, capacity: 0 };
            let is_same =
                move |entry: &&BestFitEntry| entry.family == family && entry.shared == shared;
            self.best_fit.range(first..).take_while(is_same)
        });
        let placed = |entry: &BestFitEntry| {
            let capacity = &self.capacities[entry.capacity];
            let added =
                self.anti_affinity_labels.get(&entry.capacity).map_or(&[][..], Vec::as_slice);
            let is_backfilled = capacity.backfill_fit(request, need, added, self.now_ms)?;
            if self.hosts.in_the_way(capacity.agent, request, |_| false).is_some() {
                return None;
            }
            let is_cached = holders.is_some_and(|agents| agents.contains(&capacity.agent.name));
            let BestFitEntry { shared, vram_bytes_now, speed, capacity: number, .. } = *entry;
            let tier = capacity.agent.offer.gpu.tier();
            let placement =
                Placement { capacity: number, vram_bytes: need, useful: need, is_backfilled };
            Some(((shared, tier, !is_cached, vram_bytes_now, speed, number), placement))
        };
        let mut fitting =
            enough.filter(|entry| !avoided.contains(&entry.capacity)).filter_map(placed);
        let first = fitting.next()?;
        let ((shared, _, is_missing, ..), _) = first;
        if holders.is_none() || !is_missing {
            return Some(first);
        }
        let mut equal = fitting.take_while(|(order, _)| order.0 == shared);
        Some(equal.find(|(order, _)| !order.2).unwrap_or(first))
    }

    /// Places a job on a GPU.
    pub(super) fn place(
        &mut self,
        placement: &Placement,
        request: &'a ResourceRequest,
        job: JobId,
    ) -> AgentName {
        self.update_gpu(placement.capacity, |capacity| {
            capacity.vram_bytes_now -= placement.vram_bytes;
            capacity.slots_now -= 1;
            if !placement.is_backfilled {
                capacity.vram_bytes_later -= placement.vram_bytes;
                capacity.slots_later -= 1;
            }
        });
        self.touched.push(placement.capacity);
        if let Some(label) = request.anti_affinity() {
            self.anti_affinity_labels.entry(placement.capacity).or_default().push(label);
        }
        let agent = self.capacities[placement.capacity].agent;
        self.hosts.hold(agent, job, request.host_bytes(agent));
        agent.name.clone()
    }

    /// Returns the final reservation: the job's minimum plus unreserved memory it can use.
    pub(super) fn grow_reservation(&mut self, placement: &Placement) -> u64 {
        let capacity = &self.capacities[placement.capacity];
        // Jobs that must end before a waiting job starts get only their minimum.
        let spare = if placement.is_backfilled {
            0
        } else {
            capacity.vram_bytes_now.min(capacity.vram_bytes_later)
        };
        let extra = (placement.useful - placement.vram_bytes).min(spare);
        if extra > 0 {
            self.update_gpu(placement.capacity, |capacity| {
                capacity.vram_bytes_now -= extra;
                capacity.vram_bytes_later -= extra;
            });
        }
        placement.vram_bytes + extra
    }

    /// Adds a backfill reservation for a waiting job: on the GPU with the earliest expected start,
    /// or else on the one with the most available memory. Returns its agent; `None` if no remaining GPU
    /// could ever run the job.
    pub(super) fn reserve_backfill(
        &mut self,
        request: &'a ResourceRequest,
        job: &Job,
    ) -> Option<&'a Agent> {
        if self.unreservable.contains(request) {
            return None;
        }
        let preemptor = self.state.has_pending_preemption(job.id).then_some(job.id);
        let (needs, avoided) = (self.needs(request), self.avoided(request));
        let mut best: Option<Start> = None;
        let mut crowded = None;
        for (number, change_ms) in self.candidates() {
            let capacity = &self.capacities[number];
            // Candidates are sorted by their next change: the remaining ones cannot be available
            // sooner.
            if best.as_ref().is_some_and(|(ms, ..)| *ms < change_ms) {
                break;
            }
            let Some(need) = needs[capacity.family] else { continue };
            let unavailable = capacity.slots_later == 0 || avoided.contains(&number);
            let GpuCapacity { vram_bytes_now, vram_bytes_later, .. } = *capacity;
            let order = |ms| (ms, Reverse(vram_bytes_now), Reverse(vram_bytes_later), number);
            let is_timed = capacity.may_start_by(best.map_or(u64::MAX, |(ms, ..)| ms), preemptor);
            // Most GPUs lose by their times alone. Reading their agents would miss the CPU's cache.
            let loses = !is_timed && best.is_some_and(|best| best < order(u64::MAX));
            if need > vram_bytes_later || unavailable || loses || !request.suits(capacity.agent) {
                continue;
            }
            let runs_here = |job| capacity.allocations.reservations.iter().any(|it| it.job == job);
            if self.hosts.in_the_way(capacity.agent, request, runs_here).is_some() {
                // The job waits for other GPUs' jobs to free host memory, so this GPU need not idle.
                crowded = crowded.or(Some(capacity.agent));
                continue;
            }
            let start_ms = is_timed.then(|| capacity.start_ms(need, preemptor, self.now_ms));
            let order = order(start_ms.flatten().unwrap_or(u64::MAX));
            if best.as_ref().is_none_or(|best| order < *best) {
                best = Some(order);
            }
        }
        let Some((start_ms, .., number)) = best else {
            self.unreservable.insert(request);
            return crowded;
        };
        let capacity = &mut self.capacities[number];
        capacity.vram_bytes_later -= needs[capacity.family].unwrap_or(0);
        capacity.slots_later -= 1;
        let start_ms = (start_ms < u64::MAX).then_some(start_ms);
        if capacity.backfill == Backfill::No {
            capacity.backfill = Backfill::Until(start_ms);
        }
        self.touched.push(number);
        Some(capacity.agent)
    }

    /// Returns the GPUs with the time of their next change, sorted by it if it is tracked.
    fn candidates(&self) -> impl Iterator<Item = (usize, u64)> {
        let all = if self.changes.is_empty() { 0..self.capacities.len() } else { 0..0 };
        all.map(|capacity| (capacity, 0))
            .chain(self.changes.iter().map(|(ms, capacity)| (*capacity, *ms)))
    }
}

/// Simulation of later times.
impl<'a> PlacementState<'a> {
    /// Starts to track the next change of each GPU.
    pub(super) fn track_changes(&mut self) {
        let changes = self
            .capacities
            .iter()
            .enumerate()
            .map(|(number, capacity)| (capacity.change_ms(), number));
        self.changes = changes.collect();
    }

    /// Returns the time of the next change.
    pub(super) fn change_ms(&self) -> Option<u64> {
        let (ms, _) = self.changes.first()?;
        (*ms < u64::MAX).then_some((*ms).max(self.now_ms))
    }

    /// Starts a round at another time. Returns the reservations that have ended by then.
    pub(super) fn start_round(&mut self, now_ms: u64) -> Vec<Reservation> {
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
    pub(super) fn add_job(&mut self, placement: &Placement, reservation: Reservation) {
        self.change(placement.capacity, |capacity| {
            capacity.allocations.to_mut().reserve(reservation);
        });
    }

    /// Removes a job from an agent's GPU.
    pub(super) fn remove_job(&mut self, job: JobId, agent: &AgentName) -> Option<Reservation> {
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
    fn change<T>(&mut self, number: usize, change: impl FnOnce(&mut GpuCapacity<'a>) -> T) -> T {
        let before = self.capacities[number].change_ms();
        let outcome = self.update_gpu(number, change);
        let after = self.capacities[number].change_ms();
        if before != after {
            self.changes.remove(&(before, number));
            self.changes.insert((after, number));
        }
        outcome
    }

    /// Changes a GPU and updates its entry in the best-fit search.
    fn update_gpu<T>(
        &mut self,
        number: usize,
        change: impl FnOnce(&mut GpuCapacity<'a>) -> T,
    ) -> T {
        if let Some(entry) = self.best_fit_entry(number) {
            self.best_fit.remove(&entry);
        }
        let capacity = &mut self.capacities[number];
        let outcome = change(capacity);
        capacity.first_end_ms = capacity.allocations.first_end_ms;
        if let Some(entry) = self.best_fit_entry(number) {
            self.best_fit.insert(entry);
        }
        outcome
    }
}

impl<'a> GpuCapacity<'a> {
    fn new(state: &State, agent: &'a Agent, family: usize, available_at_ms: Option<u64>) -> Self {
        // The programs on a booked GPU are expected to end with the booking.
        let is_booked = available_at_ms.is_some() && state.booking_on(&agent.name).is_some();
        let usable = if is_booked { agent.offer.gpu.usable() } else { agent.offer.usable() };
        let allocations = if available_at_ms.is_some() && agent.owner_availability().evicts_jobs() {
            // The current jobs are stopped before the GPU becomes available again.
            Cow::Owned(Allocations::default())
        } else {
            Cow::Borrowed(&agent.allocations)
        };
        let backfill = Backfill::No;
        let (vram_bytes_now, slots_now, vram_bytes_later, slots_later) = (0, 0, 0, 0);
        let mut capacity = Self {
            agent,
            first_end_ms: allocations.first_end_ms,
            allocations,
            available_at_ms,
            family,
            vram_bytes_now,
            slots_now,
            vram_bytes_later,
            slots_later,
            backfill,
            vram_bytes_usable: usable.0,
            is_held: false,
        };
        if available_at_ms.is_none() {
            capacity.vram_bytes_now = agent.vram_bytes_available().0;
            capacity.slots_now = agent.jobs_max().saturating_sub(agent.allocations.jobs());
            capacity.clear_backfill();
        }
        capacity
    }

    /// Removes the backfill reservations.
    fn clear_backfill(&mut self) {
        self.backfill = Backfill::No;
        self.is_held = false;
        if self.available_at_ms.is_none() {
            self.vram_bytes_later = self.vram_bytes_usable;
            self.slots_later = self.agent.jobs_max();
        }
    }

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

    /// Returns whether a job that fits now must end before the waiting jobs start; `None` if it
    /// cannot run here. `added` has the anti-affinity labels of jobs added by this plan.
    fn backfill_fit(
        &self,
        request: &ResourceRequest,
        need: u64,
        added: &[&str],
        now_ms: u64,
    ) -> Option<bool> {
        let label_taken = |label| self.allocations.has_label(label) || added.contains(&label);
        if !request.suits(self.agent) || request.anti_affinity().is_some_and(label_taken) {
            return None;
        }
        if need <= self.vram_bytes_later && self.slots_later > 0 {
            return Some(false);
        }
        let Backfill::Until(Some(start_ms)) = self.backfill else { return None };
        let ends_ms = now_ms.saturating_add(self.agent.ms_at_most(request.work)?);
        (ends_ms <= start_ms).then_some(true)
    }

    /// Returns `false` if the start of a waiting job is unknown, or certainly after `by_ms`.
    fn may_start_by(&self, by_ms: u64, preemptor: Option<JobId>) -> bool {
        // With an earlier waiting job on the same GPU the start is unknown.
        self.backfill == Backfill::No
            && (preemptor.is_some() || self.first_end_ms.is_some_and(|ms| ms <= by_ms))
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

impl State {
    /// Returns the resource requests of waiting jobs, with duplicates.
    fn resource_requests(&self) -> impl Iterator<Item = &ResourceRequest> {
        self.classes().map(|class| &class.request)
    }

    fn caching_agents(&self, base: BlobHash) -> Option<&OrdSet<AgentName>> {
        self.caches().get(&base)
    }
}
