//! Event simulation of GPUs and jobs. After every event, the scheduler places jobs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::workload::{Card, Task};

/// Scheduler under test. Tasks have the indices of the workload, GPUs those of the fleet.
pub(crate) trait Scheduler {
    fn submit(&mut self, task: usize, now_ms: u64);
    fn end(&mut self, task: usize, now_ms: u64);
    /// Returns the changes of this moment, in order.
    fn place(&mut self, now_ms: u64, done_ms: DoneMs<'_>) -> Vec<Change>;
}

/// Gives the work that a task has done, in milliseconds at speed 1.
pub(crate) type DoneMs<'a> = &'a dyn Fn(usize) -> u64;

/// Decision of a scheduler. It queues a task that leaves its GPU again itself.
pub(crate) enum Change {
    Starts { task: usize, gpu: usize },
    Leaves { task: usize },
}

/// Results of a simulation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) makespan_h: f64,
    pub(crate) wait_mean_h: f64,
    pub(crate) wait_p95_h: f64,
    /// Mean wait of the [large](Task::is_large) jobs.
    pub(crate) wait_large_h: f64,
    /// Part of the memory of GPUs in use that was not reserved.
    pub(crate) wasted: f64,
    /// Jain's index over users of work / time from submission to end. 1 if this ratio is equal for
    /// all users.
    pub(crate) fairness: f64,
    /// Jain's index over users of memory × time, until the first user has no jobs left. Absent if
    /// not all users had submitted jobs by then.
    pub(crate) shares: Option<f64>,
    /// Waiting times in hours, in ascending order.
    pub(crate) waits_h: Vec<f64>,
    /// Reserved part of all memory, by hours since the first submission.
    pub(crate) reserved: Vec<(f64, f64)>,
}

struct Gpu {
    card: Card,
    /// Remaining work of each task in milliseconds.
    running: BTreeMap<usize, f64>,
    /// Time of the last update.
    at_ms: u64,
    version: u64,
    busy_byte_ms: f64,
    reserved_byte_ms: f64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Ends { gpu: usize, version: u64 },
    Arrives(usize),
}

/// Simulates a workload to its end. With `contention` c, each of k jobs on a GPU runs at 1 / (1 + c
/// (k − 1)) of its speed: 0 means no slowdown, 1 means perfect time slicing.
pub(crate) fn replay(
    tasks: &[Task],
    fleet: &[Card],
    contention: f64,
    scheduler: &mut dyn Scheduler,
) -> Outcome {
    let mut gpus: Vec<_> = fleet
        .iter()
        .map(|card| Gpu {
            card: *card,
            running: BTreeMap::new(),
            at_ms: 0,
            version: 0,
            busy_byte_ms: 0.0,
            reserved_byte_ms: 0.0,
        })
        .collect();
    let mut events: BinaryHeap<Reverse<(u64, Event)>> = tasks
        .iter()
        .enumerate()
        .map(|(number, task)| Reverse((task.arrives_ms, Event::Arrives(number))))
        .collect();
    let mut left: Vec<f64> = tasks.iter().map(|task| task.work_ms as f64).collect();
    let mut ended_ms = vec![0u64; tasks.len()];
    let mut ran_ms = vec![0.0f64; tasks.len()];
    let mut place_of = vec![usize::MAX; tasks.len()];
    let mut users = Users::new(tasks);
    let mut reserved = Promised::new(tasks, fleet);
    let mut shares = None;
    while let Some(now_ms) = events.peek().map(|Reverse((ms, _))| *ms) {
        let (mut changed, mut heard) = (Vec::new(), false);
        // All events of this time are processed before jobs are placed.
        while let Some(event) = next_at(&mut events, now_ms) {
            match event {
                Event::Arrives(task) => {
                    heard = true;
                    scheduler.submit(task, now_ms);
                }
                Event::Ends { gpu, version } if gpus[gpu].version != version => {}
                Event::Ends { gpu, .. } => {
                    heard = true;
                    gpus[gpu].advance(now_ms, contention, tasks, &mut ran_ms);
                    for task in gpus[gpu].take_ended() {
                        reserved.bytes -= tasks[task].vram_bytes;
                        ended_ms[task] = now_ms;
                        scheduler.end(task, now_ms);
                        if users.end(task) {
                            for gpu in &mut gpus {
                                gpu.advance(now_ms, contention, tasks, &mut ran_ms);
                            }
                            let all_came =
                                tasks.last().is_some_and(|task| task.arrives_ms <= now_ms);
                            shares = all_came.then(|| users.shares(tasks, &ran_ms));
                        }
                    }
                    changed.push(gpu);
                }
            }
        }
        if !heard {
            continue;
        }
        let done_ms = |task: usize| {
            let gpu = gpus.get(place_of[task]);
            let left_ms = gpu.and_then(|gpu| gpu.left_at(task, now_ms, contention));
            (tasks[task].work_ms as f64 - left_ms.unwrap_or(left[task])) as u64
        };
        let changes = scheduler.place(now_ms, &done_ms);
        for change in changes {
            match change {
                Change::Starts { task, gpu } => {
                    gpus[gpu].advance(now_ms, contention, tasks, &mut ran_ms);
                    gpus[gpu].running.insert(task, left[task]);
                    reserved.bytes += tasks[task].vram_bytes;
                    place_of[task] = gpu;
                    changed.push(gpu);
                }
                Change::Leaves { task } => {
                    let gpu = place_of[task];
                    gpus[gpu].advance(now_ms, contention, tasks, &mut ran_ms);
                    left[task] = gpus[gpu].running.remove(&task).expect("it runs");
                    reserved.bytes -= tasks[task].vram_bytes;
                    changed.push(gpu);
                }
            }
        }
        reserved.note(now_ms);
        changed.sort_unstable();
        changed.dedup();
        for gpu in changed {
            let version = gpus[gpu].version + 1;
            gpus[gpu].version = version;
            if let Some(ms) = gpus[gpu].next_end(contention) {
                events.push(Reverse((now_ms + ms, Event::Ends { gpu, version })));
            }
        }
    }
    let reserved = reserved.noted;
    Outcome { shares, reserved, ..outcome(tasks, &gpus, &ended_ms, &ran_ms) }
}

impl Gpu {
    fn speed(&self, contention: f64) -> f64 {
        self.card.speed / contention.mul_add(self.running.len().saturating_sub(1) as f64, 1.0)
    }

    /// Returns the remaining work of a task, if it runs here.
    fn left_at(&self, task: usize, now_ms: u64, contention: f64) -> Option<f64> {
        let left = *self.running.get(&task)?;
        Some(((now_ms - self.at_ms) as f64).mul_add(-self.speed(contention), left))
    }

    fn advance(&mut self, now_ms: u64, contention: f64, tasks: &[Task], ran_ms: &mut [f64]) {
        let ms = (now_ms - self.at_ms) as f64;
        let speed = self.speed(contention);
        if !self.running.is_empty() {
            let reserved: u64 = self.running.keys().map(|task| tasks[*task].vram_bytes).sum();
            assert!(reserved <= self.card.vram_bytes, "more memory is reserved than the GPU has");
            self.busy_byte_ms += ms * self.card.vram_bytes as f64;
            self.reserved_byte_ms += ms * reserved as f64;
        }
        for (task, left) in &mut self.running {
            *left = ms.mul_add(-speed, *left).max(0.0);
            ran_ms[*task] += ms;
        }
        self.at_ms = now_ms;
    }

    /// Returns the time in milliseconds until the first task ends.
    fn next_end(&self, contention: f64) -> Option<u64> {
        let first = self.running.values().copied().min_by(f64::total_cmp)?;
        Some((first / self.speed(contention)).ceil().max(1.0) as u64)
    }

    /// Removes and returns the tasks whose remaining work is below the resolution of the clock.
    fn take_ended(&mut self) -> Vec<usize> {
        let ended: Vec<usize> =
            self.running.iter().filter(|(_, left)| **left < 0.5).map(|(task, _)| *task).collect();
        self.running.retain(|task, _| !ended.contains(task));
        ended
    }
}

fn next_at(events: &mut BinaryHeap<Reverse<(u64, Event)>>, now_ms: u64) -> Option<Event> {
    events.peek().filter(|Reverse((ms, _))| *ms == now_ms)?;
    events.pop().map(|Reverse((_, event))| event)
}

const HOUR_MS: f64 = 3_600_000.0;

fn outcome(tasks: &[Task], gpus: &[Gpu], ended_ms: &[u64], ran_ms: &[f64]) -> Outcome {
    assert!(ended_ms.iter().all(|ms| *ms > 0), "every job ends");
    let mut waits: Vec<f64> = Vec::with_capacity(tasks.len());
    let mut users: BTreeMap<&str, (f64, f64)> = BTreeMap::new();
    for ((task, ended), ran) in tasks.iter().zip(ended_ms).zip(ran_ms) {
        let there = (ended - task.arrives_ms) as f64;
        waits.push((there - ran).max(0.0));
        let user = users.entry(&task.user).or_default();
        *user = (user.0 + task.work_ms as f64, user.1 + there);
    }
    let large = tasks.iter().zip(&waits).filter(|(task, _)| task.is_large());
    let large: Vec<f64> = large.map(|(_, wait)| *wait).collect();
    waits.sort_by(f64::total_cmp);
    let shares: Vec<f64> = users.values().map(|(work, there)| work / there).collect();
    let busy: f64 = gpus.iter().map(|gpu| gpu.busy_byte_ms).sum();
    let reserved: f64 = gpus.iter().map(|gpu| gpu.reserved_byte_ms).sum();
    let first = tasks.first().map_or(0, |task| task.arrives_ms);
    let last = ended_ms.iter().max().copied().unwrap_or(0);
    Outcome {
        makespan_h: (last - first) as f64 / HOUR_MS,
        wait_mean_h: waits.iter().sum::<f64>() / waits.len() as f64 / HOUR_MS,
        wait_p95_h: waits[waits.len() * 95 / 100] / HOUR_MS,
        wait_large_h: large.iter().sum::<f64>() / large.len().max(1) as f64 / HOUR_MS,
        wasted: 1.0 - reserved / busy,
        fairness: jain(&shares),
        shares: None,
        waits_h: waits.iter().map(|ms| ms / HOUR_MS).collect(),
        reserved: Vec::new(),
    }
}

/// Reserved memory after each event.
struct Promised {
    bytes: u64,
    of: f64,
    first_ms: u64,
    noted: Vec<(f64, f64)>,
}

impl Promised {
    fn new(tasks: &[Task], fleet: &[Card]) -> Self {
        let first_ms = tasks.first().map_or(0, |task| task.arrives_ms);
        let of = fleet.iter().map(|card| card.vram_bytes).sum::<u64>() as f64;
        Self { bytes: 0, of, first_ms, noted: Vec::new() }
    }

    fn note(&mut self, now_ms: u64) {
        let hours = (now_ms - self.first_ms) as f64 / HOUR_MS;
        self.noted.push((hours, self.bytes as f64 / self.of));
    }
}

/// Returns Jain's index: 1 if all values are equal, 1/n if only one is not zero.
fn jain(values: &[f64]) -> f64 {
    let (sum, squares) = values.iter().fold((0.0, 0.0), |(s, q), x| (s + x, x.mul_add(*x, q)));
    sum * sum / (values.len() as f64 * squares)
}

/// Number of remaining jobs of each user.
struct Users {
    of: Vec<usize>,
    left: Vec<usize>,
    first_done: bool,
}

impl Users {
    fn new(tasks: &[Task]) -> Self {
        let mut numbers: BTreeMap<&str, usize> = BTreeMap::new();
        let mut left = Vec::new();
        let of = tasks.iter().map(|task| {
            let user = *numbers.entry(&task.user).or_insert_with(|| {
                left.push(0);
                left.len() - 1
            });
            left[user] += 1;
            user
        });
        Self { of: of.collect(), left, first_done: false }
    }

    /// Removes a job. Returns whether its user is the first one without remaining jobs.
    fn end(&mut self, task: usize) -> bool {
        self.left[self.of[task]] -= 1;
        let first = !self.first_done && self.left[self.of[task]] == 0;
        self.first_done |= first;
        first
    }

    fn shares(&self, tasks: &[Task], ran_ms: &[f64]) -> f64 {
        let mut given = vec![0.0; self.left.len()];
        for ((task, user), ran) in tasks.iter().zip(&self.of).zip(ran_ms) {
            given[*user] += ran * task.vram_bytes as f64;
        }
        jain(&given)
    }
}
