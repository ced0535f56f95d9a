//! Memory and slots of the fleet's GPUs while a plan is made, now and after running jobs end. A
//! forecast advances the same data from one time to the next.

mod backfill;
mod best_fit;
mod earliest_end;
mod later;
pub(super) mod whole_gpus;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use fleetune_shared::{AgentName, BlobHash, ByteSize, Device, GpuFamily, JobId};
use imbl::OrdSet;

use crate::calibration::JobKey;
use crate::state::queue::fit::HostUsage;
use crate::state::queue::sizing::growth;
use crate::state::{
    Agent, Allocations, Avoidance, GpuPlan, Hosts, Job, Reservation, ResourceRequest, Room, State,
};
use best_fit::BestFitEntry;
use earliest_end::SpeedIndex;

/// Maximum number of similar GPUs that a job compares.
const CANDIDATES_MAX: usize = 32;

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
    /// The same GPUs by the time that another job takes there.
    by_speed: SpeedIndex,
    /// Minimum need of any waiting job, by family.
    need_min: Vec<u64>,
    /// Anti-affinity labels added by this plan, by GPU.
    anti_affinity_labels: BTreeMap<usize, Vec<&'a str>>,
    /// Resource requests that fit no GPU now. Available memory only shrinks during a plan.
    unplaceable: HashSet<&'a ResourceRequest>,
    /// Resource requests for which no backfill reservation is possible.
    unreservable: HashSet<&'a ResourceRequest>,
    /// Memory that jobs with a resource request can use, with or without INT8 products. Cached, as sizing is slow.
    useful: HashMap<(&'a ResourceRequest, Device, bool), Option<ByteSize>>,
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

/// Placement of a job.
pub(super) struct Placement {
    pub(super) capacity: usize,
    pub(super) vram_bytes: u64,
    host: HostUsage,
    /// Memory the job can use there, at least `vram_bytes`.
    useful: u64,
    /// Whether the job fits only because it ends before the waiting jobs start.
    is_backfilled: bool,
}

impl Placement {
    /// Returns the placement of a job that uses no more than its plan.
    fn of(capacity: usize, plan: &GpuPlan, is_backfilled: bool) -> Self {
        let (vram_bytes, host) = (plan.vram_bytes.0, plan.host_usage());
        Self { capacity, vram_bytes, host, useful: vram_bytes, is_backfilled }
    }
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
            by_speed: SpeedIndex::default(),
            need_min,
            anti_affinity_labels: BTreeMap::new(),
            unplaceable: HashSet::new(),
            unreservable: HashSet::new(),
            useful: HashMap::new(),
            changes: BTreeSet::new(),
            touched: Vec::new(),
        };
        let mut entries = Vec::new();
        for number in 0..fleet.capacities.len() {
            let Some(entry) = fleet.best_fit_entry(number) else { continue };
            entries.push(entry);
            fleet.by_speed.insert(state, number, &fleet.capacities[number]);
        }
        fleet.best_fit = entries.into_iter().collect();
        fleet
    }

    /// Returns whether no waiting job fits any GPU.
    pub(super) fn is_full(&self) -> bool {
        self.best_fit.is_empty()
    }

    pub(super) fn capacities(&self) -> &[GpuCapacity<'a>] {
        &self.capacities
    }

    /// Returns the memory that this request needs, by GPU family.
    fn needs(&self, request: &ResourceRequest) -> Vec<Option<u64>> {
        let need = |family: &GpuFamily| self.state.need(request, *family).map(|bytes| bytes.0);
        self.families.iter().map(need).collect()
    }

    /// Returns whether a request keeps away from the agents on which its job has failed.
    pub(super) fn avoidance(&self, request: &ResourceRequest) -> Avoidance {
        let open = self.capacities.iter().filter(|capacity| capacity.available_at_ms.is_none());
        self.state.avoidance(request, open.map(|capacity| capacity.agent), self.now_ms)
    }

    /// Returns a GPU with its jobs, and those that this round has placed there.
    pub(super) fn room_now(&self, number: usize) -> Room<'_> {
        let GpuCapacity { agent, allocations, .. } = &self.capacities[number];
        let GpuCapacity { vram_bytes_usable: usable, vram_bytes_now, slots_now, .. } =
            self.capacities[number];
        // The memory and slots that are left stop at 0, although the jobs may have more than all.
        let reserved = usable.saturating_sub(vram_bytes_now).max(allocations.vram_bytes);
        let jobs = (agent.jobs_max() - slots_now).max(allocations.jobs());
        let labels = self.anti_affinity_labels.get(&number).map_or(&[][..], Vec::as_slice);
        Room::planned(agent, &self.hosts, ByteSize(usable), reserved, jobs)
            .with_neighbours(&allocations.reservations, labels)
    }

    /// Returns a GPU with only the jobs that this round has placed there, or has reserved it for. The host
    /// memory of its running jobs still counts.
    fn room_later(&self, number: usize) -> Room<'_> {
        let GpuCapacity { agent, vram_bytes_usable: usable, vram_bytes_later, slots_later, .. } =
            self.capacities[number];
        let (reserved, jobs) = (usable - vram_bytes_later, agent.jobs_max() - slots_later);
        Room::planned(agent, &self.hosts, ByteSize(usable), reserved, jobs)
    }

    /// Returns the memory that a job can use on the GPUs of a family.
    fn useful_bytes(&mut self, request: &'a ResourceRequest, job: &Job, family: usize) -> u64 {
        let family = self.families[family];
        let size = || job.vram_bytes_useful(family.device);
        let key = (request, family.device, job.work_kind().is_int8());
        let bytes = *self.useful.entry(key).or_insert_with(size);
        corrected(self.state, request, family, bytes)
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
        self.hosts.hold(agent, job, placement.host);
        agent.name.clone()
    }

    /// Undoes [`Self::place`] for a job that is not backfilled.
    fn take_back(&mut self, placement: &Placement, request: &ResourceRequest, job: JobId) {
        self.update_gpu(placement.capacity, |capacity| {
            capacity.vram_bytes_now += placement.vram_bytes;
            capacity.slots_now += 1;
            capacity.vram_bytes_later += placement.vram_bytes;
            capacity.slots_later += 1;
        });
        if let Some(labels) = self.anti_affinity_labels.get_mut(&placement.capacity) {
            labels.retain(|label| Some(*label) != request.anti_affinity());
        }
        self.hosts.release(self.capacities[placement.capacity].agent, job);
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
        let extra = growth(capacity.agent, placement.useful - placement.vram_bytes, spare);
        if extra > 0 {
            self.update_gpu(placement.capacity, |capacity| {
                capacity.vram_bytes_now -= extra;
                capacity.vram_bytes_later -= extra;
            });
        }
        placement.vram_bytes + extra
    }

    /// Changes a GPU and updates its entries in the searches.
    fn update_gpu<T>(
        &mut self,
        number: usize,
        change: impl FnOnce(&mut GpuCapacity<'a>) -> T,
    ) -> T {
        if let Some(entry) = self.best_fit_entry(number) {
            self.best_fit.remove(&entry);
            self.by_speed.remove(self.state, number, &self.capacities[number]);
        }
        let capacity = &mut self.capacities[number];
        let outcome = change(capacity);
        capacity.first_end_ms = capacity.allocations.first_end_ms;
        if let Some(entry) = self.best_fit_entry(number) {
            self.best_fit.insert(entry);
            self.by_speed.insert(self.state, number, &self.capacities[number]);
        }
        outcome
    }
}

/// Returns the reservation of a job that has an agent's GPU to itself.
pub(super) fn reservation_alone(
    state: &State,
    job: &Job,
    agent: &Agent,
    plan: &GpuPlan,
) -> ByteSize {
    let (need, useful) = (plan.vram_bytes.0, job.vram_bytes_useful(agent.family.device));
    let wanted =
        corrected(state, &ResourceRequest::for_job(job), agent.family, useful).saturating_sub(need);
    ByteSize(need + growth(agent, wanted, agent.offer.usable().0 - need))
}

/// Returns the memory that a job can use on the GPUs of a family, from [`Job::vram_bytes_useful`].
fn corrected(
    state: &State,
    request: &ResourceRequest,
    family: GpuFamily,
    useful: Option<ByteSize>,
) -> u64 {
    state.correction(request.estimate_key, family).times(useful.unwrap_or(ByteSize(0))).0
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

    /// Returns the reservations of the jobs that take turns on it: [`State::sharers`], in a forecast
    /// with the simulated ones.
    pub(super) fn sharers(&self, state: &State) -> impl Iterator<Item = &Reservation> {
        let reservations = self.allocations.reservations.iter();
        reservations
            .filter(move |it| state.job(it.job).is_some_and(|job| !job.spec.kind().serves()))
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
