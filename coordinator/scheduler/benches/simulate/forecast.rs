//! Accuracy of start forecasts, and their duration in a large fleet.

use std::time::Instant;

use fleetune_scheduler::explain;
use fleetune_scheduler::placement::{Forecast, Start};
use fleetune_shared::JobId;

use super::leader::Mode;
use super::real::Real;
use super::replay::{Change, DoneMs, Scheduler, replay};
use super::workload::{self, Card, Task};

const GPUS: usize = 100;
const JOBS: usize = 1_000;
const SEED: u64 = 11;
const MINUTE_MS: f64 = 60_000.0;
/// Jobs on one GPU take equal turns, as the model of speed assumes.
const CONTENTION: f64 = 1.0;

pub(crate) fn run() {
    cost();
    errors();
}

/// Scheduler that forecasts the start of every job when it is submitted.
struct ForecastRecorder<'a> {
    real: Real<'a>,
    /// Submitted tasks without a forecast.
    new: Vec<usize>,
    /// Predicted start of each task, followed by the actual start.
    predicted_ms: Vec<Option<u64>>,
    actual_ms: Vec<Option<u64>>,
}

impl Scheduler for ForecastRecorder<'_> {
    fn submit(&mut self, task: usize, now_ms: u64) {
        self.real.submit(task, now_ms);
        self.new.push(task);
    }

    fn end(&mut self, task: usize, now_ms: u64) {
        self.real.end(task, now_ms);
    }

    fn place(&mut self, now_ms: u64, done_ms: DoneMs<'_>) -> Vec<Change> {
        if !self.new.is_empty() {
            let mut forecast =
                Forecast::new(&self.real.leader.state, &self.real.leader.liveness, now_ms);
            for task in self.new.drain(..) {
                self.predicted_ms[task] = forecast.expected_ms(self.real.id(task));
            }
        }
        let changes = self.real.place(now_ms, done_ms);
        for change in &changes {
            if let Change::Starts { task, .. } = change {
                self.actual_ms[*task].get_or_insert(now_ms);
            }
        }
        changes
    }
}

fn errors() {
    println!("\nstarts as predicted at submission, and actual starts; {JOBS} jobs, {GPUS} GPUs");
    println!(
        "| jobs | per GPU | predicted | within a minute | later than predicted, p50 min | p90 | p99 | sooner, p50 min | p90 | p99 | mean wait min |"
    );
    println!("|---|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|");
    let mixed = || workload::burst(JOBS, 20, SEED);
    let alike = |task: Task| Task { user: "one".into(), priority: 0, ..task };
    let at_once = |task: Task| Task { arrives_ms: 0, ..alike(task) };
    let calm = |task: Task| Task { priority: 0, ..task };
    let workloads: [(&str, Vec<Task>); 4] = [
        ("one user's, all at once", mixed().into_iter().map(at_once).collect()),
        ("one user's, within an hour", mixed().into_iter().map(alike).collect()),
        ("of 20 users, within an hour", mixed().into_iter().map(calm).collect()),
        ("the same, one in 20 urgent", mixed()),
    ];
    for (name, tasks) in workloads {
        for (jobs_max, on_a_gpu) in [(1, "one"), (u32::MAX, "as many as fit")] {
            one(name, &tasks, jobs_max, on_a_gpu);
        }
    }
}

/// Returns a scheduler that has timed the first `timed` cards and times no further job, and its time.
fn measured<'a>(tasks: &'a [Task], fleet: &[Card], timed: usize, jobs_max: u32) -> (Real<'a>, u64) {
    let mut real = Real::new(tasks, fleet, jobs_max, Mode::FastestFirst).with_steps();
    let started_ms = real.measure(&fleet[..timed]);
    real.leader.mode = Mode::MemoryAlone;
    (real, started_ms)
}

fn one(name: &str, tasks: &[Task], jobs_max: u32, on_a_gpu: &str) {
    let fleet = workload::gpus(GPUS);
    let (real, started_ms) = measured(tasks, &fleet, GPUS, jobs_max);
    let tasks: Vec<Task> = tasks
        .iter()
        .map(|task| Task {
            arrives_ms: task.arrives_ms + started_ms,
            work_ms: Real::steps(task) * Real::STEP_MS,
            ..task.clone()
        })
        .collect();
    let none = || vec![None; tasks.len()];
    let mut recorder =
        ForecastRecorder { real, new: Vec::new(), predicted_ms: none(), actual_ms: none() };
    replay(&tasks, &fleet, CONTENTION, &mut recorder);
    let (mut later, mut sooner, mut near, mut wait) = (Vec::new(), Vec::new(), 0, 0.0);
    let outcomes = recorder.predicted_ms.iter().zip(&recorder.actual_ms).zip(&tasks);
    for ((predicted_ms, actual_ms), task) in outcomes {
        let (Some(predicted_ms), Some(actual_ms)) = (predicted_ms, actual_ms) else { continue };
        let error = (*actual_ms as f64 - *predicted_ms as f64) / MINUTE_MS;
        near += usize::from(error.abs() <= 1.0);
        later.push(error.max(0.0));
        sooner.push((-error).max(0.0));
        wait += (actual_ms - task.arrives_ms) as f64 / MINUTE_MS;
    }
    let forecasts = later.len();
    let at = |errors: &mut Vec<f64>| {
        errors.sort_by(f64::total_cmp);
        [50, 90, 99].map(|percent| errors[(errors.len() - 1) * percent / 100])
    };
    let ([l50, l90, l99], [s50, s90, s99]) = (at(&mut later), at(&mut sooner));
    println!(
        "| {name} | {on_a_gpu} | {:.0} % | {:.0} % | {l50:.1} | {l90:.1} | {l99:.1} | {s50:.1} | {s90:.1} | {s99:.1} | {:.0} |",
        100.0 * forecasts as f64 / tasks.len() as f64,
        100.0 * near as f64 / forecasts as f64,
        wait / forecasts as f64
    );
}

/// Measures the forecast and the explanation of one job in a fleet of 10,000 GPUs.
fn cost() {
    println!("\n10,000 agents, two jobs per GPU, 50 users; milliseconds for one job");
    println!("| queued | jobs ahead | forecast | explanation | outcome |");
    println!("|---:|---:|---:|---:|---|");
    for queued in [1_000, 10_000, 100_000] {
        let tasks = workload::burst(20_000 + queued, 50, 7);
        let fleet = workload::gpus(10_000);
        let (mut real, started_ms) = measured(&tasks, &fleet, 1, 2);
        for first in (0..tasks.len()).step_by(1_000) {
            real.submit_all(first..tasks.len().min(first + 1_000), started_ms);
        }
        let plan = real.leader.plan(started_ms);
        real.apply_plan(plan, started_ms, &|_| 0);
        let now_ms = started_ms + 1_000;
        let queue: Vec<JobId> = real.leader.state.queue().iter().map(|job| job.id).collect();
        for fair_share in [0, 100, 1_000, 4_000, queue.len() - 1] {
            let Some(job) = queue.get(fair_share).and_then(|id| real.leader.state.job(*id)) else {
                continue;
            };
            let least = |look: &dyn Fn()| {
                let times = (0..3).map(|_| {
                    let began = Instant::now();
                    look();
                    began.elapsed().as_secs_f64() * 1e3
                });
                times.fold(f64::INFINITY, f64::min)
            };
            let start =
                || Forecast::new(&real.leader.state, &real.leader.liveness, now_ms).start_of(job);
            let forecast = least(&|| drop(start()));
            let explained =
                least(&|| drop(explain::job(&real.leader.state, &real.leader.liveness, job)));
            let outcome = match start() {
                Start::Expected { ms, .. } => {
                    format!("in {:.0} min", (ms - now_ms) as f64 / MINUTE_MS)
                }
                other => format!("{other:?}"),
            };
            println!("| {queued} | {fair_share} | {forecast:.1} | {explained:.1} | {outcome} |");
        }
    }
}
