//! One possible future of a fleet, with the rules of sweeps and of the queue in outline.
//!
//! Trials are queued ahead and promoted as in `sweep::decide`, but by drawn ranks. Queued trials get
//! GPUs by priority, then by their user's usage, then by age.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::rc::Rc;

use crate::state::FairShareUsage;
use crate::sweep::halving::{open_quota, settled_quota};
use crate::sweep::random::RandomStream;

/// Cost after which a simulation gives up. A visit is a look at one work or one GPU.
const VISITS_MAX: usize = 2_000_000;

/// Everything that a simulation starts from.
#[derive(Default)]
pub(super) struct Workload {
    pub(super) now_ms: u64,
    /// In the order in which jobs prefer them.
    pub(super) gpus: Vec<Gpu>,
    pub(super) users: Vec<User>,
    /// Each comes after those that it waits for.
    pub(super) works: Vec<Work>,
    pub(super) holds: Vec<Hold>,
    /// Duration of a run about which nothing is known.
    pub(super) guess_ms: f64,
    /// Number of the latest job.
    pub(super) last_job: u64,
}

/// Free capacity of a GPU. It is negative if other programs have taken reserved memory.
#[derive(Clone, Copy)]
pub(super) struct Gpu {
    pub(super) family: usize,
    pub(super) bytes: i128,
    pub(super) slots: i64,
    pub(super) holds: u32,
}

#[derive(Clone, Copy)]
pub(super) struct User {
    pub(super) usage: FairShareUsage,
    pub(super) gpus_left: i64,
}

/// Job, booking or owner that has a GPU.
#[derive(Clone, Copy, Default)]
pub(super) struct Hold {
    pub(super) gpu: Option<usize>,
    pub(super) user: Option<usize>,
    pub(super) bytes: u64,
    pub(super) slots: u32,
    pub(super) since_ms: u64,
    pub(super) ends_ms: Option<u64>,
    /// Work and trial that it runs.
    pub(super) trial: Option<(usize, usize)>,
}

/// Sweep, job of a stage, or group of other jobs.
pub(super) struct Work {
    pub(super) user: usize,
    pub(super) priority: i32,
    /// Works that must end before it begins.
    pub(super) after: Vec<usize>,
    /// Whether the simulation waits for its end.
    pub(super) is_wanted: bool,
    pub(super) rules: Rules,
    pub(super) shapes: Vec<Shape>,
    pub(super) trials: Vec<Trial>,
    /// Time of an attempt before its first step.
    pub(super) setup_ms: f64,
    /// Memory that its jobs take where they find it.
    pub(super) reserved_bytes: u64,
    /// Standard deviation of the logarithm of a trial's duration.
    pub(super) spread: f64,
    /// Uncertainty of its end that no draw covers, as the logarithm of a factor.
    pub(super) margin: f64,
}

/// Rules by which trials begin and continue.
pub(super) struct Rules {
    pub(super) rungs: Vec<f64>,
    pub(super) reduction: usize,
    /// Whether all trials wait for each other at each rung.
    pub(super) is_population: bool,
    pub(super) queued_max: usize,
    pub(super) concurrent_max: usize,
    /// Rest of the budget.
    pub(super) gpu_ms_left: f64,
    pub(super) steps_left: f64,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            rungs: vec![1.0],
            reduction: 1,
            is_population: false,
            queued_max: usize::MAX,
            concurrent_max: usize::MAX,
            gpu_ms_left: f64::INFINITY,
            steps_left: f64::INFINITY,
        }
    }
}

/// Size of a whole run.
pub(super) struct Shape {
    /// Memory on each GPU; `None` where it cannot run.
    pub(super) needs: Rc<[Option<u64>]>,
    /// Duration on each GPU family; `None` if it is unknown.
    pub(super) run_ms: Option<Vec<f64>>,
    pub(super) steps: f64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Status {
    #[default]
    New,
    Queued,
    Running,
    Paused,
    Over,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Trial {
    pub(super) shape: usize,
    pub(super) status: Status,
    /// Number of its job, which decides its place in the queue.
    pub(super) job: u64,
    /// Time before which its job is not placed again after a failed attempt.
    pub(super) retry_ms: u64,
    /// First rung of its bracket.
    pub(super) first: usize,
    /// Rung that it runs to, or has reached.
    pub(super) rung: usize,
    /// Rung after the last with a result.
    pub(super) reached: usize,
    /// Part of its run that is stored.
    pub(super) done: f64,
    /// Duration as a multiple of its shape's; drawn if it is unknown.
    pub(super) factor: Option<f64>,
    /// Share of the trials that are better; drawn if it is unknown.
    pub(super) rank: Option<f64>,
    /// Whether it begins with the trial before it, even if the budget is spent.
    pub(super) ignores_budget: bool,
}

/// Result of a simulation.
pub(super) struct Outcome {
    pub(super) ends_ms: Vec<Option<u64>>,
    pub(super) visits: usize,
    /// Whether it gave up.
    pub(super) is_cut: bool,
}

/// Simulates until the wanted works have ended or nothing changes. `draw` seeds what is unknown.
pub(super) fn simulate(workload: &Workload, draw: u64) -> Outcome {
    let mut future = Simulation {
        workload,
        now_ms: workload.now_ms,
        gpus: workload.gpus.clone(),
        open: BTreeSet::new(),
        users: workload.users.clone(),
        courses: (0..)
            .zip(&workload.works)
            .map(|(number, work)| Course::new(work, RandomStream::new(draw, number, "end")))
            .collect(),
        holds: Vec::new(),
        ends: BinaryHeap::new(),
        last_job: workload.last_job,
        visits: workload.gpus.len(),
    };
    (0..workload.gpus.len()).for_each(|gpu| future.change_gpu(gpu, |_| {}));
    workload.holds.iter().for_each(|hold| future.hold(*hold));
    // A hold of nothing lets the time advance to a retry.
    let retries = workload.works.iter().flat_map(|work| &work.trials).map(|trial| trial.retry_ms);
    for retry_ms in retries.filter(|ms| *ms > workload.now_ms) {
        future.hold(Hold { ends_ms: Some(retry_ms), ..Hold::default() });
    }
    while future.queue_trials() && future.visits < VISITS_MAX {
        if !future.place() && !future.advance() {
            break;
        }
    }
    Outcome {
        ends_ms: future.courses.iter().map(|course| course.end_ms).collect(),
        visits: future.visits,
        is_cut: future.visits >= VISITS_MAX,
    }
}

struct Simulation<'a> {
    workload: &'a Workload,
    now_ms: u64,
    gpus: Vec<Gpu>,
    /// GPUs with a free slot, the idle ones first.
    open: BTreeSet<(bool, usize)>,
    users: Vec<User>,
    courses: Vec<Course<'a>>,
    holds: Vec<Hold>,
    ends: BinaryHeap<Reverse<(u64, usize)>>,
    last_job: u64,
    visits: usize,
}

impl Simulation<'_> {
    fn change_gpu(&mut self, number: usize, change: impl FnOnce(&mut Gpu)) {
        let gpu = &mut self.gpus[number];
        self.open.remove(&(gpu.holds > 0, number));
        change(gpu);
        if gpu.slots > 0 {
            self.open.insert((gpu.holds > 0, number));
        }
    }

    /// Takes capacity from a GPU. The caller has counted the hold for its user.
    fn hold(&mut self, hold: Hold) {
        self.visits += 1;
        if let Some(gpu) = hold.gpu {
            self.change_gpu(gpu, |gpu| {
                gpu.bytes -= i128::from(hold.bytes);
                gpu.slots -= i64::from(hold.slots);
                gpu.holds += 1;
            });
        }
        if let Some(ends_ms) = hold.ends_ms {
            self.ends.push(Reverse((ends_ms.max(self.now_ms), self.holds.len())));
        }
        self.holds.push(hold);
    }

    /// Lets each work queue trials or end. Returns whether a wanted one has not ended.
    fn queue_trials(&mut self) -> bool {
        self.visits += self.courses.len();
        for number in 0..self.courses.len() {
            let (earlier, rest) = self.courses.split_at_mut(number);
            let course = &mut rest[0];
            let is_ready = course.work.after.iter().all(|it| earlier[*it].end_ms.is_some());
            if course.end_ms.is_none() && is_ready {
                self.visits += course.fill(&mut self.last_job);
                if course.active == 0 {
                    course.end_ms = Some(self.now_ms);
                }
            }
        }
        self.courses.iter().any(|course| course.work.is_wanted && course.end_ms.is_none())
    }

    /// Gives a GPU to the first queued trial that finds one. Returns whether there was one.
    fn place(&mut self) -> bool {
        if self.open.is_empty() {
            return false;
        }
        let mut visits = 0;
        let mut candidates = Vec::new();
        // Equal requests share their needs, so the open GPUs are searched in vain once for all.
        let mut unfit = BTreeSet::new();
        for (number, course) in self.courses.iter().enumerate() {
            let user = &self.users[course.work.user];
            if user.gpus_left <= 0 {
                continue;
            }
            let found = course.queue.iter().find_map(|&(job, trial)| {
                let needs = &course.work.shapes[course.trials[trial].shape].needs;
                if course.trials[trial].retry_ms > self.now_ms || unfit.contains(&needs.as_ptr()) {
                    visits += 1;
                    return None;
                }
                let found = self.open.iter().find_map(|&(_, gpu)| {
                    visits += 1;
                    let need = needs[gpu].filter(|it| i128::from(*it) <= self.gpus[gpu].bytes)?;
                    Some((job, trial, gpu, need))
                });
                if found.is_none() {
                    unfit.insert(needs.as_ptr());
                }
                found
            });
            if let Some(found) = found {
                let order = (Reverse(course.work.priority), user.usage.at(self.now_ms));
                candidates.push((order, found, number));
            }
        }
        self.visits += visits;
        let Some((_, (job, number, gpu, need), work)) = candidates.into_iter().min() else {
            return false;
        };
        let course = &mut self.courses[work];
        course.queue.remove(&(job, number));
        let own = course.work;
        let trial = &mut course.trials[number];
        trial.status = Status::Running;
        let Gpu { family, bytes: free, .. } = self.gpus[gpu];
        let known = own.shapes[trial.shape].run_ms.as_ref();
        let run_ms = known.map_or(self.workload.guess_ms, |ms| ms[family]);
        let part = (own.rules.rungs[trial.rung] - trial.done).max(0.0);
        let ms = own.setup_ms + part * run_ms * trial.factor.unwrap_or(1.0);
        let bytes = i128::from(need.max(own.reserved_bytes)).min(free) as u64;
        let user = &mut self.users[own.user];
        user.usage.begin(bytes, self.now_ms);
        user.gpus_left -= 1;
        self.hold(Hold {
            gpu: Some(gpu),
            user: Some(own.user),
            bytes,
            slots: 1,
            since_ms: self.now_ms,
            ends_ms: Some(self.now_ms.saturating_add(ms as u64)),
            trial: Some((work, number)),
        });
        true
    }

    /// Moves to the next end of a hold. Returns whether there was one.
    fn advance(&mut self) -> bool {
        let Some(Reverse((ends_ms, hold))) = self.ends.pop() else { return false };
        for course in &mut self.courses {
            let running = course.active - course.queue.len();
            course.gpu_ms += running as f64 * (ends_ms - self.now_ms) as f64;
        }
        self.now_ms = ends_ms;
        let hold = self.holds[hold];
        if let Some(gpu) = hold.gpu {
            self.change_gpu(gpu, |gpu| {
                gpu.bytes += i128::from(hold.bytes);
                gpu.slots += i64::from(hold.slots);
                gpu.holds -= 1;
            });
        }
        if let Some(user) = hold.user {
            self.users[user].usage.end(hold.bytes, hold.since_ms, ends_ms);
            self.users[user].gpus_left += 1;
        }
        if let Some((work, trial)) = hold.trial {
            self.courses[work].complete(trial);
        }
        true
    }
}

/// Changing part of a work.
struct Course<'a> {
    work: &'a Work,
    trials: Vec<Trial>,
    new: VecDeque<usize>,
    /// Jobs and numbers of the queued trials.
    queue: BTreeSet<(u64, usize)>,
    /// Number of trials that are queued or run.
    active: usize,
    /// Keyed by the first rung of their bracket, and their own.
    rungs: BTreeMap<(usize, usize), Rung>,
    /// Budget spent in the simulation.
    gpu_ms: f64,
    steps: f64,
    end_ms: Option<u64>,
}

#[derive(Default)]
struct Rung {
    /// Trials with a result, the best first.
    ranked: Vec<usize>,
    /// Number of trials on their way to it.
    active: usize,
}

impl<'a> Course<'a> {
    fn new(work: &'a Work, mut draws: RandomStream) -> Self {
        let mut course = Self {
            work,
            trials: work.trials.clone(),
            new: VecDeque::new(),
            queue: BTreeSet::new(),
            active: 0,
            rungs: BTreeMap::new(),
            gpu_ms: 0.0,
            steps: 0.0,
            end_ms: None,
        };
        for trial in &mut course.trials {
            // Every trial draws both, so that later ones keep theirs when it becomes known.
            let deviation = (2.0 * draws.next() - 1.0) * 3f64.sqrt() * work.spread;
            trial.factor.get_or_insert((deviation - work.spread.powi(2) / 2.0).exp());
            trial.rank.get_or_insert(draws.next());
        }
        for (number, trial) in work.trials.iter().enumerate() {
            (trial.first..trial.reached).for_each(|rung| course.rank(number, rung));
            match trial.status {
                Status::New => course.new.push_back(number),
                Status::Queued | Status::Running => course.activate(number),
                Status::Paused | Status::Over => {}
            }
        }
        course
    }

    fn rank(&mut self, number: usize, rung: usize) {
        let trials = &self.trials;
        let ranked = &mut self.rungs.entry((trials[number].first, rung)).or_default().ranked;
        let place = ranked.partition_point(|other| trials[*other].rank <= trials[number].rank);
        ranked.insert(place, number);
    }

    fn activate(&mut self, number: usize) {
        let trial = self.trials[number];
        self.active += 1;
        self.rungs.entry((trial.first, trial.rung)).or_default().active += 1;
        if trial.status == Status::Queued {
            self.queue.insert((trial.job, number));
        }
    }

    fn complete(&mut self, number: usize) {
        let Trial { shape, first, rung, .. } = self.trials[number];
        let work = self.work;
        let rungs = &work.rules.rungs;
        self.active -= 1;
        self.rungs.entry((first, rung)).or_default().active -= 1;
        let from = if rung > first { rungs[rung - 1] } else { 0.0 };
        self.steps += (rungs[rung] - from) * work.shapes[shape].steps;
        self.trials[number].done = rungs[rung];
        self.trials[number].status =
            if rung + 1 < rungs.len() { Status::Paused } else { Status::Over };
        self.rank(number, rung);
    }

    /// Queues as many trials as the rules allow. Returns the cost in visits.
    fn fill(&mut self, last_job: &mut u64) -> usize {
        let work = self.work;
        let rules = &work.rules;
        let is_spent = self.gpu_ms >= rules.gpu_ms_left || self.steps >= rules.steps_left;
        if is_spent {
            let due = self.new.iter().take_while(|it| self.trials[**it].ignores_budget).count();
            self.new.truncate(due);
        }
        if is_spent && rules.is_population {
            return 0;
        }
        let mut visits = 0;
        while self.queue.len() < rules.queued_max && self.active < rules.concurrent_max {
            visits += self.rungs.len() * (1 + self.trials.len() / 64);
            let number = if let Some(number) = self.promotion() {
                self.trials[number].rung += 1;
                number
            } else if let Some(number) = self.new.pop_front() {
                *last_job += 1;
                self.trials[number].job = *last_job;
                number
            } else {
                break;
            };
            self.trials[number].status = Status::Queued;
            self.activate(number);
        }
        visits
    }

    /// Returns the paused trial that continues next, by the rules of `sweep::halving`.
    fn promotion(&self) -> Option<usize> {
        let rules = &self.work.rules;
        let mut found = None;
        let mut survivors = 0;
        let mut is_complete = false;
        for (&(first, index), rung) in &self.rungs {
            if index + 1 == rules.rungs.len() {
                continue;
            }
            if index == first {
                survivors = rung.ranked.len();
                is_complete = self.new.is_empty();
            }
            survivors = settled_quota(survivors, rules.reduction);
            is_complete &= rung.active == 0;
            let quota = match (is_complete, rules.is_population) {
                (true, _) => survivors,
                (false, true) => 0,
                (false, false) => open_quota(rung.ranked.len(), rules.reduction),
            };
            let waits = |number: &&usize| {
                let trial = &self.trials[**number];
                trial.status == Status::Paused && trial.rung == index
            };
            if let Some(number) = rung.ranked.iter().take(quota).find(waits) {
                found = Some(*number);
                is_complete = false;
            }
        }
        found
    }
}
