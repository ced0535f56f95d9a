//! Fair-share queue: waiting jobs in scheduling order.
//!
//! Jobs are sorted by level first: their priority, plus one for each day of waiting, so that every
//! job starts eventually. Within a level, users with less usage go first. Jobs of one user with the
//! same priority are sorted by age. Jobs beyond their user's limit of GPUs are left out.
//! Waiting bookings take their turns among the jobs by the same rules.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};

use fleetune_shared::JobId;
use imbl::ordmap;
use imbl::shared_ptr::DefaultSharedPtr;

use super::index::JobClass;
use crate::state::accounting::usage::CurrentUsage;
use crate::state::bookings::booking::Booking;
use crate::state::{Job, State};

/// Waiting time that raises the level by one.
const AGING_MS: u64 = 24 * 3_600_000;

/// Returns the level of a job: its priority, plus one for each day since its submission.
#[must_use]
pub fn effective_priority(priority: i32, submitted_ms: u64, now_ms: u64) -> i64 {
    let days = now_ms.saturating_sub(submitted_ms) / AGING_MS;
    i64::from(priority) + i64::try_from(days).unwrap_or(i64::MAX >> 1)
}

/// Waiting jobs in scheduling order, grouped by job class. The caller decides after each job whether its
/// job class continues. A round covers the jobs that are not placed yet.
///
/// Each user has a heap of job classes, and another heap has the users with their best job class. A change of
/// a user's usage therefore moves one entry, regardless of the number of job classes.
pub(crate) struct FairShareQueue<'a> {
    now_ms: u64,
    heap: BinaryHeap<Reverse<UserKey>>,
    users: Vec<User<'a>>,
    classes: Vec<Queue<'a>>,
    bookings: Vec<WaitingBooking<'a>>,
    /// Bookings that may still get their turn in this round.
    bookings_left: usize,
    /// User of the last job, who returns to the heap before the next one.
    last: Option<usize>,
    /// Times at which failed jobs may be retried, or avoided agents may be used again.
    retries: Vec<u64>,
    /// Number of jobs returned over all rounds.
    pub(crate) taken: usize,
}

struct User<'a> {
    name: &'a str,
    usage: u64,
    /// Further jobs that may be on GPUs; negative after the limit was lowered.
    gpus_left: i64,
    /// Jobs with a backfill reservation in this round.
    gpus_awaited: i64,
    classes: BinaryHeap<Reverse<JobClassKey>>,
}

impl<'a> User<'a> {
    fn new(state: &State, name: &'a str, now_ms: u64) -> Self {
        let gpus_max = state.limits_of(name).gpus_max.unwrap_or(u32::MAX);
        Self {
            name,
            usage: state.fair_share_usage(name, now_ms),
            gpus_left: i64::from(gpus_max) - i64::from(state.gpus_in_use(name)),
            gpus_awaited: 0,
            classes: BinaryHeap::new(),
        }
    }

    /// Returns whether the user's limit of GPUs allows another job of a class.
    fn may_place(&self, class: &JobClass) -> bool {
        class.request.is_server || self.has_gpu_left()
    }

    fn has_gpu_left(&self) -> bool {
        self.gpus_left > self.gpus_awaited
    }
}

/// Jobs of a class with their submission time.
type Iter<'a> = ordmap::Iter<'a, JobId, u64, DefaultSharedPtr>;

struct Queue<'a> {
    class: &'a JobClass,
    user: usize,
    /// First job that is not placed; `rest` has the jobs after it.
    first: Option<(&'a JobId, &'a u64)>,
    rest: Iter<'a>,
    /// Remaining jobs of this round, if some of `rest` were passed over.
    ahead: Option<Iter<'a>>,
    /// Jobs that a forecast has added and that are not placed, in their order of arrival.
    added: VecDeque<AddedJob>,
    /// Number of those that this round has passed over.
    added_passed: usize,
}

#[derive(Clone, Copy)]
struct AddedJob {
    job: JobId,
    /// ID that decides its place in the queue.
    arrival: JobId,
    submitted_ms: u64,
}

struct WaitingBooking<'a> {
    booking: &'a Booking,
    priority: i32,
    user: usize,
    has_started: bool,
}

/// Order of arrival: the number of a job with 0, or that of the last job before a booking with the
/// booking's number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Arrival(JobId, u64);

/// Index of a job class or of a booking.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claimant {
    Class(usize),
    /// The added jobs of a class, which take their turns beside its other jobs.
    Added(usize),
    Booking(usize),
}

/// Sort key of users.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UserKey {
    level: Reverse<i64>,
    usage: u64,
    arrival: Arrival,
    user: usize,
}

/// Sort key of the job classes and bookings of one user.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobClassKey {
    level: Reverse<i64>,
    arrival: Arrival,
    claimant: Claimant,
}

/// Job or booking whose turn it is.
pub(crate) enum Turn<'a> {
    Job(QueuedJob<'a>),
    Booking(QueuedBooking<'a>),
}

/// Next booking of the queue.
pub(crate) struct QueuedBooking<'a> {
    pub(crate) booking: &'a Booking,
    number: usize,
}

/// Next job of the queue.
pub(crate) struct QueuedJob<'a> {
    pub(crate) job: JobId,
    pub(crate) class: &'a JobClass,
    number: usize,
    is_added: bool,
}

impl<'a> FairShareQueue<'a> {
    pub(crate) fn new(state: &'a State, now_ms: u64) -> Self {
        let mut numbers: HashMap<&str, usize> = HashMap::new();
        let mut users: Vec<User<'a>> = Vec::new();
        let mut number_of = |name: &'a str| {
            *numbers.entry(name).or_insert_with(|| {
                users.push(User::new(state, name, now_ms));
                users.len() - 1
            })
        };
        let mut classes = Vec::with_capacity(state.index.classes.len());
        for (class, jobs) in &state.index.classes {
            let user = number_of(class.user.as_str());
            let mut rest = jobs.iter();
            classes.push(Queue {
                class,
                user,
                first: rest.next(),
                rest,
                ahead: None,
                added: VecDeque::new(),
                added_passed: 0,
            });
        }
        let mut bookings = Vec::new();
        for booking in state.waiting_bookings() {
            let user = number_of(booking.asked.user.as_str());
            let priority = state.booking_priority(booking);
            bookings.push(WaitingBooking { booking, priority, user, has_started: false });
        }
        let heap = BinaryHeap::with_capacity(users.len());
        let retries = state.index.classes.keys().flat_map(JobClass::changes_ms).collect();
        let mut fair_share = Self {
            now_ms,
            heap,
            users,
            classes,
            bookings,
            bookings_left: 0,
            last: None,
            retries,
            taken: 0,
        };
        fair_share.begin();
        fair_share
    }

    /// Returns the users with waiting jobs or bookings, in the order that [`Self::start_round`] expects.
    pub(crate) fn users(&self) -> impl Iterator<Item = &'a str> {
        self.users.iter().map(|user| user.name)
    }

    /// Returns when another job may be placed, or an agent is no longer avoided.
    pub(crate) fn change_ms(&self) -> Option<u64> {
        self.retries.iter().copied().filter(|ms| *ms > self.now_ms).min()
    }

    /// Starts another round at another time.
    pub(crate) fn start_round(&mut self, now_ms: u64, usages: impl Iterator<Item = u64>) {
        self.now_ms = now_ms;
        self.users.iter_mut().zip(usages).for_each(|(user, usage)| user.usage = usage);
        self.begin();
    }

    /// Adds a job whose class the state has ([`State::foresee`]). The next round sees it in the place
    /// of a job with the ID `arrival`.
    pub(crate) fn add(&mut self, job: &Job, (arrival, submitted_ms): (JobId, u64)) {
        let class = JobClass::of(job);
        let found = self.classes.binary_search_by(|queue| queue.class.cmp(&class));
        debug_assert!(found.is_ok(), "job {} was not foreseen", job.id);
        let Ok(number) = found else { return };
        let added = &mut self.classes[number].added;
        let at = added.partition_point(|other| other.arrival < arrival);
        added.insert(at, AddedJob { job: job.id, arrival, submitted_ms });
    }

    /// Returns the number of job classes and bookings, all of which each round looks at.
    pub(crate) fn claimants(&self) -> usize {
        self.classes.len() + self.bookings.len()
    }

    /// Records that a job of a user has left its GPU. The next round sees it.
    pub(crate) fn release_gpu(&mut self, user: usize) {
        self.users[user].gpus_left += 1;
    }

    /// Returns whether a user has all GPUs that the limit allows.
    pub(crate) fn is_at_gpu_limit(&self, user: usize) -> bool {
        self.users[user].gpus_left <= 0
    }

    /// Starts another round without the limits of GPUs.
    fn lift_limits(&mut self) {
        self.users.iter_mut().for_each(|user| user.gpus_left = u32::MAX.into());
        self.begin();
    }

    /// Returns the remaining jobs of this round, assuming that each one is placed.
    fn place_all(&mut self) -> Vec<JobId> {
        let mut jobs = Vec::new();
        while let Some(queued) = self.next() {
            jobs.push(queued.job);
            self.place(&queued, queued.class.request.needs.first().map_or(0, |(_, bytes)| *bytes));
        }
        jobs
    }

    fn begin(&mut self) {
        self.heap.clear();
        self.last = None;
        for user in &mut self.users {
            user.classes.clear();
            user.gpus_awaited = 0;
        }
        for number in 0..self.classes.len() {
            self.classes[number].ahead = None;
            self.push(number, self.classes[number].first);
            self.classes[number].added_passed = 0;
            self.push_added(number);
        }
        self.bookings_left = 0;
        for (number, waiting) in self.bookings.iter().enumerate() {
            let user = &mut self.users[waiting.user];
            if waiting.has_started || !user.has_gpu_left() {
                continue;
            }
            let Booking { id, after_job, requested_ms, .. } = waiting.booking;
            user.classes.push(Reverse(JobClassKey {
                level: Reverse(effective_priority(waiting.priority, *requested_ms, self.now_ms)),
                arrival: Arrival(*after_job, id.0),
                claimant: Claimant::Booking(number),
            }));
            self.bookings_left += 1;
        }
        (0..self.users.len()).for_each(|user| self.restore_skipped(user));
    }

    /// Returns whether a booking may still get its turn in this round.
    pub(crate) fn has_bookings(&self) -> bool {
        self.bookings_left > 0
    }

    /// Returns the next job, assuming that each booking before it gets a GPU.
    pub(crate) fn next(&mut self) -> Option<QueuedJob<'a>> {
        loop {
            match self.next_turn()? {
                Turn::Job(queued) => return Some(queued),
                Turn::Booking(queued) => self.book(&queued, queued.booking.asked.vram_bytes.0),
            }
        }
    }

    /// Returns the next job or booking. A job's class pauses until the job is placed or passed over.
    pub(crate) fn next_turn(&mut self) -> Option<Turn<'a>> {
        if let Some(user) = self.last.take() {
            self.restore_skipped(user);
        }
        let Reverse(UserKey { user, .. }) = self.heap.pop()?;
        let Reverse(JobClassKey { arrival, claimant, .. }) = self.users[user].classes.pop()?;
        self.last = Some(user);
        self.taken += 1;
        Some(match claimant {
            Claimant::Class(number) => {
                let class = self.classes[number].class;
                Turn::Job(QueuedJob { job: arrival.0, class, number, is_added: false })
            }
            Claimant::Added(number) => {
                let queue = &self.classes[number];
                let job = queue.added[queue.added_passed].job;
                Turn::Job(QueuedJob { job, class: queue.class, number, is_added: true })
            }
            Claimant::Booking(number) => {
                self.bookings_left -= 1;
                Turn::Booking(QueuedBooking { booking: self.bookings[number].booking, number })
            }
        })
    }

    /// Records that the booking has got a GPU with this memory.
    pub(crate) fn book(&mut self, queued: &QueuedBooking<'a>, vram_bytes: u64) {
        let waiting = &mut self.bookings[queued.number];
        waiting.has_started = true;
        let user = &mut self.users[waiting.user];
        user.usage += CurrentUsage::initial_usage(vram_bytes);
        user.gpus_left -= 1;
    }

    /// Records that the booking holds a GPU until its jobs have ended.
    pub(crate) fn hold(&mut self, queued: &QueuedBooking<'a>) {
        self.users[self.bookings[queued.number].user].gpus_awaited += 1;
    }

    /// Records that the job was placed. Its user's usage grows, and its job class continues.
    pub(crate) fn place(&mut self, queued: &QueuedJob<'a>, vram_bytes: u64) {
        let queue = &mut self.classes[queued.number];
        let user = &mut self.users[queue.user];
        user.usage += CurrentUsage::initial_usage(vram_bytes);
        user.gpus_left -= i64::from(!queue.class.request.is_server);
        if queued.is_added {
            queue.added.remove(queue.added_passed);
            return self.push_added(queued.number);
        }
        queue.first = queue.rest.next();
        let next = queue.first;
        self.push(queued.number, next);
    }

    /// Records that the job waits with a backfill reservation, and continues with the next one of
    /// its job class.
    pub(crate) fn skip(&mut self, queued: &QueuedJob<'a>) {
        let queue = &mut self.classes[queued.number];
        self.users[queue.user].gpus_awaited += i64::from(!queue.class.request.is_server);
        if queued.is_added {
            queue.added_passed += 1;
            return self.push_added(queued.number);
        }
        let next = queue.ahead.get_or_insert_with(|| queue.rest.clone()).next();
        self.push(queued.number, next);
    }

    fn push(&mut self, number: usize, next: Option<(&JobId, &u64)>) {
        let Some((job, submitted_ms)) = next else { return };
        self.push_key(number, Claimant::Class(number), *job, *submitted_ms);
    }

    fn push_added(&mut self, number: usize) {
        let queue = &self.classes[number];
        let Some(next) = queue.added.get(queue.added_passed).copied() else { return };
        self.push_key(number, Claimant::Added(number), next.arrival, next.submitted_ms);
    }

    fn push_key(&mut self, number: usize, claimant: Claimant, arrival: JobId, submitted_ms: u64) {
        let Queue { class, user, .. } = &self.classes[number];
        if class.retry_ms > self.now_ms || !self.users[*user].may_place(class) {
            return;
        }
        let level = Reverse(effective_priority(class.priority, submitted_ms, self.now_ms));
        let key = JobClassKey { level, arrival: Arrival(arrival, 0), claimant };
        self.users[*user].classes.push(Reverse(key));
    }

    /// Returns a user to the heap if some job classes continue.
    fn restore_skipped(&mut self, user: usize) {
        let own = &mut self.users[user];
        while let Some(claimant) = own.classes.peek().map(|key| key.0.claimant) {
            match claimant {
                Claimant::Class(number) | Claimant::Added(number)
                    if own.may_place(self.classes[number].class) =>
                {
                    break;
                }
                Claimant::Class(_) | Claimant::Added(_) => {}
                Claimant::Booking(_) if own.has_gpu_left() => break,
                Claimant::Booking(_) => self.bookings_left -= 1,
            }
            own.classes.pop();
        }
        let User { usage, classes, .. } = own;
        if let Some(Reverse(JobClassKey { level, arrival, .. })) = classes.peek() {
            self.heap.push(Reverse(UserKey {
                level: *level,
                usage: *usage,
                arrival: *arrival,
                user,
            }));
        }
    }
}

/// Waiting jobs in scheduling order, assuming that each one is placed.
pub(crate) struct QueueOrder {
    pub(crate) jobs: Vec<JobId>,
    /// Number of jobs within their user's limit of GPUs. The others come after them.
    pub(crate) within_limits: usize,
}

impl QueueOrder {
    pub(crate) fn of(state: &State) -> Self {
        let mut queue = FairShareQueue::new(state, state.clock_ms);
        let mut jobs = queue.place_all();
        let within_limits = jobs.len();
        queue.lift_limits();
        jobs.extend(queue.place_all());
        Self { jobs, within_limits }
    }
}
