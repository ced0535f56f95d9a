//! Fair-share queue: waiting jobs in scheduling order.
//!
//! Jobs are sorted by level first: their priority, plus one for each day of waiting, so that every
//! job starts eventually. Within a level, users with less usage go first. Jobs of one user with the
//! same priority are sorted by age. Jobs beyond their user's limit of GPUs are left out.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use fleetune_shared::JobId;
use imbl::ordmap;
use imbl::shared_ptr::DefaultSharedPtr;

use super::index::JobClass;
use crate::state::State;
use crate::state::accounting::usage::CurrentUsage;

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
        class.request.is_server || self.gpus_left > self.gpus_awaited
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
}

/// Sort key of users.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UserKey {
    level: Reverse<i64>,
    usage: u64,
    job: JobId,
    user: usize,
}

/// Sort key of the job classes of one user.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobClassKey {
    level: Reverse<i64>,
    job: JobId,
    class: usize,
}

/// Next job of the queue.
pub(crate) struct QueuedJob<'a> {
    pub(crate) job: JobId,
    pub(crate) class: &'a JobClass,
    number: usize,
}

impl<'a> FairShareQueue<'a> {
    pub(crate) fn new(state: &'a State, now_ms: u64) -> Self {
        let mut numbers: HashMap<&str, usize> = HashMap::new();
        let mut users: Vec<User<'a>> = Vec::new();
        let mut classes = Vec::with_capacity(state.index.classes.len());
        for (class, jobs) in &state.index.classes {
            let user = *numbers.entry(&class.user).or_insert_with(|| {
                users.push(User::new(state, &class.user, now_ms));
                users.len() - 1
            });
            let mut rest = jobs.iter();
            classes.push(Queue { class, user, first: rest.next(), rest, ahead: None });
        }
        let heap = BinaryHeap::with_capacity(users.len());
        let retries = state.index.classes.keys().flat_map(JobClass::changes_ms).collect();
        let mut fair_share = Self { now_ms, heap, users, classes, last: None, retries, taken: 0 };
        fair_share.begin();
        fair_share
    }

    /// Returns the users with waiting jobs, in the order that [`Self::start_round`] expects.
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
        }
        (0..self.users.len()).for_each(|user| self.restore_skipped(user));
    }

    /// Returns the next job. Its job class pauses until the job is placed or passed over.
    pub(crate) fn next(&mut self) -> Option<QueuedJob<'a>> {
        if let Some(user) = self.last.take() {
            self.restore_skipped(user);
        }
        let Reverse(UserKey { user, .. }) = self.heap.pop()?;
        let Reverse(JobClassKey { job, class: number, .. }) = self.users[user].classes.pop()?;
        self.last = Some(user);
        self.taken += 1;
        Some(QueuedJob { job, class: self.classes[number].class, number })
    }

    /// Records that the job was placed. Its user's usage grows, and its job class continues.
    pub(crate) fn place(&mut self, queued: &QueuedJob<'a>, vram_bytes: u64) {
        let queue = &mut self.classes[queued.number];
        let user = &mut self.users[queue.user];
        user.usage += CurrentUsage::initial_usage(vram_bytes);
        user.gpus_left -= i64::from(!queue.class.request.is_server);
        queue.first = queue.rest.next();
        let next = queue.first;
        self.push(queued.number, next);
    }

    /// Records that the job waits with a backfill reservation, and continues with the next one of
    /// its job class.
    pub(crate) fn skip(&mut self, queued: &QueuedJob<'a>) {
        let queue = &mut self.classes[queued.number];
        self.users[queue.user].gpus_awaited += i64::from(!queue.class.request.is_server);
        let next = queue.ahead.get_or_insert_with(|| queue.rest.clone()).next();
        self.push(queued.number, next);
    }

    fn push(&mut self, number: usize, next: Option<(&JobId, &u64)>) {
        let Some((job, submitted_ms)) = next else { return };
        let Queue { class, user, .. } = &self.classes[number];
        if class.retry_ms > self.now_ms || !self.users[*user].may_place(class) {
            return;
        }
        let level = Reverse(effective_priority(class.priority, *submitted_ms, self.now_ms));
        self.users[*user].classes.push(Reverse(JobClassKey { level, job: *job, class: number }));
    }

    /// Returns a user to the heap if some job classes continue.
    fn restore_skipped(&mut self, user: usize) {
        let own = &mut self.users[user];
        while own.classes.peek().is_some_and(|key| !own.may_place(self.classes[key.0.class].class))
        {
            own.classes.pop();
        }
        let User { usage, classes, .. } = own;
        if let Some(Reverse(JobClassKey { level, job, .. })) = classes.peek() {
            self.heap.push(Reverse(UserKey { level: *level, usage: *usage, job: *job, user }));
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
