//! Jobs that a sweep or a stage brings to the queue in one possible future.
//!
//! Trials are queued ahead and promoted as in `sweep::decide`, but by drawn ranks.

use std::collections::{BTreeMap, VecDeque};

use fleetune_shared::JobId;

use crate::placement::Forecast;
use crate::placement::forecast::following::{Event, NextAttempt};
use crate::sweep::halving::{open_quota, settled_quota};
use crate::sweep::random::RandomStream;

/// Sweep, or the job of a stage as its only trial.
#[derive(Default)]
pub(super) struct Work {
    /// Works that must end before it begins.
    pub(super) after: Vec<usize>,
    /// Whether the simulation waits for its end.
    pub(super) is_wanted: bool,
    pub(super) rules: Rules,
    pub(super) trials: Vec<Trial>,
    /// Standard deviation of the logarithm of a trial's duration.
    pub(super) spread: f64,
    /// Uncertainty of its end that no draw covers, as the logarithm of a factor.
    pub(super) margin: f64,
    /// Latest expected start that one of its waiting jobs shows. Its range begins no earlier.
    pub(super) last_start_ms: u64,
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

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    New,
    Queued,
    Running,
    Paused,
    Over,
}

#[derive(Clone, Copy)]
pub(super) struct Trial {
    pub(super) job: JobId,
    pub(super) status: Status,
    /// ID and time of submission that decide its place in the queue, once it has begun.
    pub(super) arrival: (JobId, u64),
    /// First rung of its bracket.
    pub(super) first: usize,
    /// Rung that it runs to, or has reached.
    pub(super) rung: usize,
    /// Rung after the last with a result.
    pub(super) reached: usize,
    /// Steps of its whole run.
    pub(super) steps: Option<u64>,
    /// Steps that it has made.
    pub(super) done: u64,
    /// Duration as a multiple of the expected one; drawn if it is unknown.
    pub(super) factor: Option<f64>,
    /// Share of the trials that are better; drawn if it is unknown.
    pub(super) rank: Option<f64>,
    /// Whether it begins with the trial before it, even if the budget is spent.
    pub(super) ignores_budget: bool,
}

impl Trial {
    /// Returns a trial that has not begun.
    pub(super) fn new(job: JobId, steps: Option<u64>) -> Self {
        Self {
            job,
            status: Status::New,
            arrival: (job, 0),
            first: 0,
            rung: 0,
            reached: 0,
            steps,
            done: 0,
            factor: None,
            rank: None,
            ignores_budget: false,
        }
    }

    /// Returns the step at which this part of its run is complete.
    fn step_at(&self, part: f64) -> Option<u64> {
        self.steps.map(|steps| (part * steps as f64).ceil() as u64)
    }
}

/// Changing part of a work.
pub(super) struct SimulatedWork<'a> {
    pub(super) work: &'a Work,
    trials: Vec<Trial>,
    new: VecDeque<usize>,
    queued: usize,
    running: usize,
    /// Keyed by the first rung of their bracket, and their own.
    rungs: BTreeMap<(usize, usize), Rung>,
    /// Budget spent in the simulation until `changed_ms`.
    gpu_ms: f64,
    steps: f64,
    changed_ms: u64,
    /// Whether a trial has started or ended since [`Self::fill`].
    pub(super) has_changed: bool,
    pub(super) end_ms: Option<u64>,
}

#[derive(Default)]
struct Rung {
    /// Trials with a result, the best first.
    ranked: Vec<usize>,
    /// Number of trials on their way to it.
    active: usize,
}

impl<'a> SimulatedWork<'a> {
    /// Draws what is unknown, and lets `forecast` follow the trials that wait or run.
    pub(super) fn new(
        work: &'a Work,
        mut draws: RandomStream,
        forecast: &mut Forecast<'_>,
        now_ms: u64,
    ) -> Self {
        let mut simulated = Self {
            work,
            trials: work.trials.clone(),
            new: VecDeque::new(),
            queued: 0,
            running: 0,
            rungs: BTreeMap::new(),
            gpu_ms: 0.0,
            steps: 0.0,
            changed_ms: now_ms,
            has_changed: true,
            end_ms: None,
        };
        for trial in &mut simulated.trials {
            // Every trial draws both, so that later ones keep theirs when it becomes known.
            let deviation = (2.0 * draws.next() - 1.0) * 3f64.sqrt() * work.spread;
            trial.factor.get_or_insert((deviation - work.spread.powi(2) / 2.0).exp());
            trial.rank.get_or_insert(draws.next());
        }
        for (number, trial) in work.trials.iter().enumerate() {
            (trial.first..trial.reached).for_each(|rung| simulated.rank(number, rung));
            match trial.status {
                Status::New => simulated.new.push_back(number),
                Status::Queued | Status::Running => {
                    forecast.follow(trial.job, simulated.activate(number));
                }
                Status::Paused | Status::Over => {}
            }
        }
        simulated
    }

    fn rank(&mut self, number: usize, rung: usize) {
        let trials = &self.trials;
        let ranked = &mut self.rungs.entry((trials[number].first, rung)).or_default().ranked;
        let place = ranked.partition_point(|other| trials[*other].rank <= trials[number].rank);
        ranked.insert(place, number);
    }

    /// Counts a trial as on its way to its rung, and returns that way.
    fn activate(&mut self, number: usize) -> NextAttempt {
        let trial = self.trials[number];
        self.queued += usize::from(trial.status == Status::Queued);
        self.running += usize::from(trial.status == Status::Running);
        self.rungs.entry((trial.first, trial.rung)).or_default().active += 1;
        let last = trial.step_at(self.work.rules.rungs[trial.rung]);
        NextAttempt {
            steps: last.map(|last| last.saturating_sub(trial.done)),
            factor: trial.factor.unwrap_or(1.0),
        }
    }

    /// Records that a trial has got a GPU or has reached its rung.
    pub(super) fn record(&mut self, number: usize, event: Event, now_ms: u64) {
        self.gpu_ms += self.running as f64 * (now_ms - self.changed_ms) as f64;
        (self.changed_ms, self.has_changed) = (now_ms, true);
        if event == Event::Ended {
            self.complete(number);
        } else if self.trials[number].status == Status::Queued {
            self.trials[number].status = Status::Running;
            self.queued -= 1;
            self.running += 1;
        }
    }

    fn complete(&mut self, number: usize) {
        let (rungs, trial) = (&self.work.rules.rungs, &mut self.trials[number]);
        let Trial { first, rung, .. } = *trial;
        self.running -= 1;
        self.rungs.entry((first, rung)).or_default().active -= 1;
        let from = if rung > first { rungs[rung - 1] } else { 0.0 };
        self.steps += (rungs[rung] - from) * trial.steps.unwrap_or(0) as f64;
        trial.done = trial.step_at(rungs[rung]).unwrap_or(0);
        trial.status = if rung + 1 < rungs.len() { Status::Paused } else { Status::Over };
        self.rank(number, rung);
    }

    /// Queues as many trials as the rules allow, or ends. Returns the cost, as [`Forecast::cost`].
    pub(super) fn fill(
        &mut self,
        forecast: &mut Forecast<'_>,
        last_job: &mut JobId,
        now_ms: u64,
    ) -> usize {
        let work = self.work;
        let rules = &work.rules;
        let is_spent = self.gpu_ms >= rules.gpu_ms_left || self.steps >= rules.steps_left;
        if is_spent {
            let due = self.new.iter().take_while(|it| self.trials[**it].ignores_budget).count();
            self.new.truncate(due);
        }
        let goes_on = !(is_spent && rules.is_population);
        let mut cost = 0;
        while goes_on
            && self.queued < rules.queued_max
            && self.queued + self.running < rules.concurrent_max
        {
            cost += self.rungs.len() * (1 + self.trials.len() / 64);
            let number = if let Some(number) = self.promotion() {
                self.trials[number].rung += 1;
                number
            } else if let Some(number) = self.new.pop_front() {
                last_job.0 += 1;
                self.trials[number].arrival = (*last_job, now_ms);
                number
            } else {
                break;
            };
            self.trials[number].status = Status::Queued;
            let Trial { job, arrival, .. } = self.trials[number];
            forecast.enqueue(job, arrival, self.activate(number));
        }
        self.has_changed = false;
        self.end_ms = (self.queued + self.running == 0).then_some(now_ms);
        cost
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
