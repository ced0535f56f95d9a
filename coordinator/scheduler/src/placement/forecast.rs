//! The simulation of the queue: the planner's own rounds, over the expected ends of jobs. It gives
//! the starts of jobs and bookings, and with [`following`] the ends of sweeps and pipelines.
//!
//! ```text
//!   State + Liveness + now ─▶ round ─▶ next job end or available GPU ─▶ round ─▶ … ─▶ job starts
//! ```
//!
//! A running job ends according to its measured progress, a simulated one according to the model of
//! speed. A job without either counts as endless, so no expected start depends on its end. The
//! forecast ignores new jobs, later preemptions and moves, and owners who need their GPU. A job with a
//! time limit ends there at the latest. A booking keeps its GPU for its whole time.

pub(crate) mod following;

use std::collections::{BTreeSet, HashMap, HashSet};

use fleetune_shared::booking::BookingId;
use fleetune_shared::{AgentName, BlobHash, JobId};

use super::arrivals::reserved;
use super::capacity::{GpuCapacity, Placement, PlacementState};
use super::preemption::Preemptions;
use super::{Decision, Policy, agents, round};
use crate::Liveness;
use crate::state::bookings::booking::Booking;
use crate::state::{
    Agent, FairShareQueue, FairShareUsage, Job, Reservation, ResourceRequest, Room, State,
};
use following::{Following, NextAttempt};

/// Maximum number of simulated times. At each one a job ends or a GPU becomes available.
pub const EVENTS_MAX: usize = 1_024;
/// Maximum number of jobs considered over all times. Limits the work if many jobs fit nowhere.
pub const JOB_VISITS_MAX: usize = 50_000;

/// Expected start of a waiting job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// The start can be predicted.
    Expected {
        /// Expected start.
        ms: u64,
        /// Number of jobs on GPUs by then whose end is unknown.
        endless: usize,
    },
    /// The job waits for another one whose end is unknown.
    Behind {
        /// ID of the other job.
        job: JobId,
        /// Agent of the other job.
        agent: AgentName,
    },
    /// The start is after the end of the simulation.
    TooFar {
        /// End of the simulation.
        ms: u64,
    },
    /// No GPU that fits the job is available, or will be at a known time.
    Nowhere,
    /// The job's user stays at the limit of GPUs for an unknown time.
    Limited,
}

/// Simulation of the fleet. It advances only as far as needed and keeps its results.
pub struct Forecast<'a> {
    state: &'a State,
    now_ms: u64,
    fleet: PlacementState<'a>,
    fair_share: FairShareQueue<'a>,
    /// Usage of the users with waiting jobs, in the order of [`FairShareQueue::users`].
    shares: Vec<FairShareUsage>,
    numbers: HashMap<&'a str, usize>,
    /// Expected ends of jobs on GPUs outside of the simulation, if their user has a limit of GPUs.
    outside_ends: BTreeSet<(u64, JobId)>,
    /// Running jobs that move, with their expected ends on their targets.
    movers: HashMap<JobId, Option<u64>>,
    starts: HashMap<JobId, (u64, usize)>,
    booking_starts: HashMap<BookingId, u64>,
    /// Active bookings of the users in `shares`.
    booked: BTreeSet<BookedSpan>,
    /// GPUs that bookings hold or get at the start of the simulation.
    claims: HashMap<AgentName, BookingId>,
    endless: usize,
    moments: usize,
    rounds: usize,
    /// Base models that simulated jobs have brought to GPUs.
    fetched: HashSet<(usize, BlobHash)>,
    following: Following,
}

/// Time for which a user has a whole GPU. Spans are sorted by their end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BookedSpan {
    end_ms: u64,
    booking: BookingId,
    user: usize,
    since_ms: u64,
    vram_bytes: u64,
}

/// Returns the GPUs that take jobs now (`None`) or from a known time.
pub(crate) fn offered_gpus<'a>(
    state: &'a State,
    liveness: &Liveness,
    now_ms: u64,
) -> Vec<(&'a Agent, Option<u64>)> {
    let agents = agents(state, liveness).into_iter();
    let offered = agents.filter(|(agent, connected)| *connected && agent.is_schedulable());
    let offered = offered.filter_map(|(agent, _)| {
        if let Some(booking) = state.booking_on(&agent.name) {
            return Some((agent, state.booking_end_ms(booking)));
        }
        match agent.availability(now_ms) {
            open if open.is_available() => Some((agent, None)),
            unavailable => Some((agent, Some(unavailable.available_at_ms()?))),
        }
    });
    offered.collect()
}

impl<'a> Forecast<'a> {
    /// Starts a simulation at `now_ms`.
    #[must_use]
    pub fn new(state: &'a State, liveness: &Liveness, now_ms: u64) -> Self {
        let mut forecast = Self::before_rounds(state, liveness, now_ms);
        forecast.place();
        forecast
    }

    /// Returns a simulation that has placed nothing yet.
    pub(crate) fn before_rounds(state: &'a State, liveness: &Liveness, now_ms: u64) -> Self {
        let mut targets = reserved(state, now_ms);
        targets.retain(|_, job| job.is_running());
        let movers: HashMap<_, _> = targets
            .iter()
            .map(|(to, job)| (job.id, end_after_move(state, job, to, now_ms)))
            .collect();
        let offered = offered_gpus(state, liveness, now_ms).into_iter();
        let offered = offered.filter_map(|(agent, from_ms)| match targets.get(&agent.name) {
            Some(job) => Some((agent, Some(movers[&job.id]?))),
            None => Some((agent, from_ms)),
        });
        let mut fleet = PlacementState::new(state, offered, now_ms);
        let fair_share = FairShareQueue::new(state, now_ms);
        fleet.track_changes();
        let endless = reservations(fleet.capacities()).filter(|it| it.ends_ms.is_none()).count();
        let mut outside_ends = outside_ends(state, &fleet, fair_share.users(), now_ms);
        outside_ends.retain(|(_, job)| !movers.contains_key(job));
        outside_ends.extend(movers.iter().filter_map(|(job, ms)| Some(((*ms)?, *job))));
        let mut forecast = Self {
            state,
            now_ms,
            shares: fair_share.users().map(|user| state.share(user)).collect(),
            numbers: fair_share.users().enumerate().map(|(at, user)| (user, at)).collect(),
            outside_ends,
            movers,
            fleet,
            fair_share,
            starts: HashMap::new(),
            booking_starts: HashMap::new(),
            booked: BTreeSet::new(),
            claims: HashMap::new(),
            endless,
            moments: 0,
            rounds: 0,
            fetched: HashSet::new(),
            following: Following::default(),
        };
        for (booking, grant) in state.grants() {
            forecast.track_booking(booking, grant.since_ms, grant.gpu.vram_bytes_total.0);
        }
        forecast
    }

    /// Places all jobs that can start at the present time. Only the first time has preemptions.
    fn place(&mut self) {
        let (state, now_ms) = (self.state, self.now_ms);
        if self.moments > 0 {
            self.run_rounds(|| Preemptions::disable(state, now_ms));
            return;
        }
        let preempted =
            reservations(self.fleet.capacities()).filter(|it| it.preempted_by.is_some());
        let mut leaving: Vec<JobId> = preempted.map(|it| it.job).collect();
        // Preempted jobs leave at once. After that, further jobs may be preempted.
        for _ in 0..=Policy::BACKFILL_RESERVATIONS_MAX {
            leaving.extend(self.run_rounds(|| Preemptions::new(state, now_ms)));
            if leaving.is_empty() {
                break;
            }
            let gone: Vec<_> = leaving.drain(..).filter_map(|job| self.end_job(job)).collect();
            for reservation in &gone {
                self.endless -= usize::from(reservation.ends_ms.is_none());
                self.requeue(reservation.job);
            }
            self.advance_to(now_ms, gone);
        }
    }

    /// Returns whether a job would be placed immediately.
    #[must_use]
    pub fn starts_now(&self, job: JobId, now_ms: u64) -> bool {
        self.starts.get(&job).is_some_and(|(ms, _)| *ms <= now_ms)
    }

    /// Returns the expected start of a waiting job, if known.
    pub fn expected_ms(&mut self, job: JobId) -> Option<u64> {
        self.simulate_until(job).map(|(ms, _)| ms)
    }

    /// Returns the expected start of a waiting job, or why it is unknown.
    pub fn start_of(&mut self, job: &Job) -> Start {
        if self.state.limits_of_job(&job.spec).gpus_max == Some(0) {
            return Start::Limited;
        }
        let started = self.simulate_until(job.id);
        let is_limited = |user| self.fair_share.is_at_gpu_limit(user);
        match started {
            Some((ms, endless)) => Start::Expected { ms, endless },
            None if self.change_ms().is_some() => Start::TooFar { ms: self.now_ms },
            None if self.limited_user(job.id).is_some_and(is_limited) => Start::Limited,
            None => self.unknown(job),
        }
    }

    /// Advances until a job has started or a limit is reached.
    fn simulate_until(&mut self, job: JobId) -> Option<(u64, usize)> {
        self.simulate_while(|forecast| !forecast.starts.contains_key(&job));
        self.starts.get(&job).copied()
    }

    /// Returns the expected start of a waiting booking, if known.
    pub(crate) fn booking_start_ms(&mut self, booking: BookingId) -> Option<u64> {
        self.simulate_while(|forecast| !forecast.booking_starts.contains_key(&booking));
        self.booking_starts.get(&booking).copied()
    }

    /// Returns the waiting booking that holds an agent's GPU now, or is about to get it.
    pub(crate) fn claimant(&self, agent: &AgentName) -> Option<BookingId> {
        self.claims.get(agent).copied()
    }

    fn simulate_while(&mut self, waits: impl Fn(&Self) -> bool) {
        while waits(self)
            && self.moments < EVENTS_MAX
            && self.fair_share.taken < JOB_VISITS_MAX
            && let Some(ms) = self.change_ms()
        {
            self.moments += 1;
            self.advance_to(ms, Vec::new());
            self.place();
        }
    }

    /// Returns the time of the next change: a job ends, a GPU becomes available, or a failed job
    /// may be retried.
    fn change_ms(&self) -> Option<u64> {
        let outside = self.outside_ends.first().map(|(ms, _)| *ms);
        let booked = self.booked.first().map(|span| span.end_ms);
        [
            self.fleet.change_ms(),
            self.fair_share.change_ms(),
            self.following.change_ms(),
            outside,
            booked,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns the number of the user towards whose limit of GPUs a job counts.
    fn limited_user(&self, job: JobId) -> Option<usize> {
        let job = self.state.job(job).filter(|job| !job.spec.kind().serves())?;
        self.numbers.get(job.spec.user.as_str()).copied()
    }

    fn release_gpu(&mut self, job: JobId) {
        if let Some(user) = self.limited_user(job) {
            self.fair_share.release_gpu(user);
        }
    }

    /// Advances to another time. `gone` has further reservations that have ended.
    fn advance_to(&mut self, now_ms: u64, gone: Vec<Reservation>) {
        self.now_ms = now_ms;
        self.following.advance_to(now_ms);
        for reservation in self.fleet.start_round(now_ms).into_iter().chain(gone) {
            let user = self.state.job(reservation.job).map_or("", |job| &job.spec.user);
            if let Some(number) = self.numbers.get(user) {
                self.shares[*number].end(reservation.vram_bytes, reservation.since_ms, now_ms);
            }
            if !self.movers.contains_key(&reservation.job) {
                self.release_gpu(reservation.job);
            }
        }
        while let Some(&(ms, job)) = self.outside_ends.first().filter(|(ms, _)| *ms <= now_ms) {
            self.outside_ends.remove(&(ms, job));
            self.release_gpu(job);
        }
        while let Some(span) = self.booked.first().copied().filter(|it| it.end_ms <= now_ms) {
            self.booked.remove(&span);
            self.shares[span.user].end(span.vram_bytes, span.since_ms, now_ms);
            self.fair_share.release_gpu(span.user);
        }
        self.fair_share.start_round(now_ms, self.shares.iter().map(|share| share.at(now_ms)));
    }

    /// Repeats the plan at one time, as the leader does, until no more jobs are placed. Placed jobs
    /// start immediately. Returns the preempted jobs.
    fn run_rounds(&mut self, preemptions: impl Fn() -> Preemptions<'a>) -> Vec<JobId> {
        loop {
            self.rounds += 1;
            let mut preemptions = preemptions();
            let (decisions, placements) =
                round(self.state, &mut self.fleet, &mut self.fair_share, &mut preemptions);
            for (at, placement) in &placements {
                if let Decision::Place { job, vram_bytes, .. } = &decisions[*at] {
                    self.start_job(*job, placement, vram_bytes.0);
                }
            }
            let bookings_before = self.booking_starts.len();
            for decision in &decisions {
                let Decision::Book { booking, agent, claim } = decision else { continue };
                if self.moments == 0 {
                    self.claims.insert(agent.clone(), *booking);
                }
                if claim.starts {
                    self.start_booking(*booking, claim.capacity);
                }
            }
            if placements.is_empty() && self.booking_starts.len() == bookings_before {
                let victims = |decision| match decision {
                    Decision::Wait { victims, .. } => victims,
                    Decision::Place { .. } | Decision::Book { .. } => Vec::new(),
                };
                return decisions.into_iter().flat_map(victims).collect();
            }
            self.advance_to(self.now_ms, Vec::new());
        }
    }

    fn start_job(&mut self, id: JobId, placement: &Placement, vram_bytes: u64) {
        let Some(job) = self.state.job(id) else { return };
        let ms_max = self.state.limits_of_job(&job.spec).job_ms_max;
        let ms_left = ms_max.map(|ms| ms.saturating_sub(job.gpu_ms_ended()));
        let ms = self.attempt_ms(job, placement.capacity).or_else(|| self.following.guess_ms());
        let ms = ms.into_iter().chain(ms_left).min();
        self.fetched.extend(job.spec.base().map(|base| (placement.capacity, base)));
        self.starts.insert(id, (self.now_ms, self.endless));
        self.endless += usize::from(ms.is_none());
        if let Some(number) = self.numbers.get(job.spec.user.as_str()) {
            self.shares[*number].begin(vram_bytes, self.now_ms);
        }
        let reservation = Reservation {
            job: id,
            vram_bytes,
            priority: job.priority(),
            submitted_ms: job.submitted_ms,
            since_ms: self.now_ms,
            ends_ms: ms.map(|ms| self.now_ms.saturating_add(ms)),
            running: true,
            preempted_by: None,
            anti_affinity: job.spec.anti_affinity().map(str::to_owned),
        };
        self.following.start(id, reservation.ends_ms);
        self.fleet.add_job(placement, reservation);
    }

    /// Returns the duration of an attempt that starts now, beside the simulated jobs of its GPU.
    /// Servers count as idle.
    fn attempt_ms(&self, job: &Job, capacity: usize) -> Option<u64> {
        let attempt = self.following.next_attempts.get(&job.id).copied();
        let attempt =
            attempt.unwrap_or_else(|| NextAttempt { steps: job.steps_left(), factor: 1.0 });
        let gpu = &self.fleet.capacities()[capacity];
        let model = self.state.speed_model();
        let cost = model.cost(job.work_kind());
        let has_base = cost.fetch_ms_on(gpu.agent) == 0
            || job.spec.base().is_some_and(|base| self.fetched.contains(&(capacity, base)));
        let others = gpu.sharers(self.state).count() as u32;
        let time = cost.time(attempt.steps?, model.card_for(job, gpu.agent), has_base, others)?;
        Some((time.total_ms() as f64 * attempt.factor) as u64)
    }

    fn start_booking(&mut self, id: BookingId, capacity: usize) {
        let state = self.state;
        let Some(booking) = state.booking(id) else { return };
        let vram_bytes = self.fleet.capacities()[capacity].agent.offer.gpu.vram_bytes_total.0;
        self.booking_starts.insert(id, self.now_ms);
        self.fleet.add_booking(capacity, self.now_ms.saturating_add(state.booking_ms(booking)));
        if let Some(number) = self.numbers.get(booking.asked.user.as_str()) {
            self.shares[*number].begin(vram_bytes, self.now_ms);
        }
        self.track_booking(booking, self.now_ms, vram_bytes);
    }

    /// Notes when an active booking stops counting for its user.
    fn track_booking(&mut self, booking: &Booking, since_ms: u64, vram_bytes: u64) {
        let Some(&user) = self.numbers.get(booking.asked.user.as_str()) else { return };
        let end_ms = since_ms.saturating_add(self.state.booking_ms(booking));
        self.booked.insert(BookedSpan { end_ms, booking: booking.id, user, since_ms, vram_bytes });
    }

    fn end_job(&mut self, job: JobId) -> Option<Reservation> {
        let agent = &self.state.job(job)?.lease()?.agent;
        self.fleet.remove_job(job, agent)
    }

    /// Finds a job of unknown end on a GPU that fits the waiting job.
    fn unknown(&self, job: &Job) -> Start {
        let request = ResourceRequest::for_job(job);
        let would_do = |capacity: &&GpuCapacity<'_>| {
            self.state.fit(&request, &Room::without_jobs(capacity.agent)).is_ok()
        };
        let behind = |capacity: &GpuCapacity<'_>| {
            let reservation = capacity
                .allocations
                .reservations
                .iter()
                .find(|reservation| reservation.ends_ms.is_none())?;
            Some(Start::Behind { job: reservation.job, agent: capacity.agent.name.clone() })
        };
        let mut found = self.fleet.capacities().iter().filter(would_do).filter_map(behind);
        found.next().unwrap_or(Start::Nowhere)
    }
}

/// Returns when a job that moves is expected to leave its target.
fn end_after_move(state: &State, job: &Job, target: &AgentName, now_ms: u64) -> Option<u64> {
    let ms = state.ms_expected(job, state.agent(target)?);
    let end_ms = ms.map(|ms| now_ms.saturating_add(ms)).or_else(|| job.ends_ms());
    Some(end_ms.into_iter().chain(job.deadline_ms()).min()?.max(now_ms))
}

fn reservations<'f>(gpus: &'f [GpuCapacity<'_>]) -> impl Iterator<Item = &'f Reservation> {
    gpus.iter().flat_map(|capacity| &capacity.allocations.reservations)
}

/// Returns when the jobs of limited users leave GPUs that `fleet` lacks, such as those of draining
/// agents. A job that its GPU's owner evicts leaves at once.
fn outside_ends<'a>(
    state: &State,
    fleet: &PlacementState<'_>,
    users: impl Iterator<Item = &'a str>,
    now_ms: u64,
) -> BTreeSet<(u64, JobId)> {
    let end = |job: &Job| {
        let agent = state.agent(&job.lease()?.agent)?;
        let found = fleet.capacities().binary_search_by(|it| it.agent.name.cmp(&agent.name));
        if found.is_ok_and(|at| fleet.capacities()[at].allocations.jobs() > 0) {
            return None;
        }
        let own = agent.allocations.reservations.iter().find(|it| it.job == job.id)?;
        let ms = if agent.owner_availability().evicts_jobs() { now_ms } else { own.ends_ms? };
        Some((ms.max(now_ms), job.id))
    };
    let limited = users.filter(|user| state.limits_of(user).gpus_max.is_some());
    limited.flat_map(|user| state.jobs_on_gpus(user)).filter_map(end).collect()
}
