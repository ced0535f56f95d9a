//! Ends of several simulations, reduced to a best guess and a range.

use std::collections::HashMap;

use fleetune_shared::JobId;
use fleetune_shared::expected_end::ExpectedEnd;

use super::simulated_work::{SimulatedWork, Work};
use crate::placement::Forecast;
use crate::sweep::random::RandomStream;

/// Maximum number of simulations. Each draws other lengths and ranks for the trials.
const DRAWS_MAX: u64 = 9;
/// Cost after which no further simulation begins.
const COST_SHARED: usize = 400_000;
/// Cost after which a simulation gives up, in the unit of [`Forecast::cost`].
const COST_MAX: usize = 4_000_000;
/// Further margin for each thing that is only guessed.
pub(super) const MARGIN_GUESS: f64 = 0.2;

pub(super) const TOO_LARGE: &str = "too much work is ahead in the queue to simulate";

/// Expected end of a sweep or a pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndForecast {
    /// `None` if it cannot be told.
    pub end: Option<ExpectedEnd>,
    /// Why there is no end, or what the end leaves out, as a clause.
    pub note: Option<String>,
}

/// Parts of a workload whose last end is asked for.
pub(super) struct Goal {
    pub(super) works: Vec<usize>,
    /// Names of the stages that count as taking no time.
    pub(super) left_out: Vec<String>,
}

/// Results of the simulations of some works.
#[derive(Default)]
pub(super) struct Outcomes {
    now_ms: u64,
    /// Each comes after those that it waits for.
    works: Vec<Work>,
    /// End of each work in each draw.
    draws: Vec<Vec<Option<u64>>>,
    /// Reason why a work has no end in a draw.
    obstacle: &'static str,
    /// Whether a job of unknown duration took part.
    has_guessed: bool,
}

impl Outcomes {
    /// Runs `works` through forecasts from `start`. Their new jobs queue after `last_job`. `stuck` is
    /// the reason to give for work that gets no GPU.
    pub(super) fn of<'a>(
        works: Vec<Work>,
        start: impl Fn() -> Forecast<'a>,
        last_job: JobId,
        now_ms: u64,
        stuck: &'static str,
    ) -> Self {
        let mut outcomes = Self { now_ms, works, obstacle: stuck, ..Self::default() };
        let mut cost = 0;
        for draw in 0..DRAWS_MAX {
            cost += outcomes.draw(draw, start(), last_job);
            if cost > COST_SHARED {
                break;
            }
        }
        outcomes
    }

    /// Simulates until the wanted works have ended or nothing changes. Returns the cost.
    fn draw(&mut self, seed: u64, mut forecast: Forecast<'_>, mut last_job: JobId) -> usize {
        let mut now_ms = self.now_ms;
        let mut simulated: Vec<SimulatedWork<'_>> = Vec::new();
        let mut owners: HashMap<JobId, (usize, usize)> = HashMap::new();
        for (number, work) in self.works.iter().enumerate() {
            let draws = RandomStream::new(seed, number as u64, "end");
            simulated.push(SimulatedWork::new(work, draws, &mut forecast, now_ms));
            owners.extend(work.trials.iter().enumerate().map(|(at, it)| (it.job, (number, at))));
        }
        let mut cost = owners.len();
        loop {
            for (number, work) in self.works.iter().enumerate() {
                if simulated[number].has_changed
                    && work.after.iter().all(|it| simulated[*it].end_ms.is_some())
                {
                    cost += simulated[number].fill(&mut forecast, &mut last_job, now_ms);
                }
            }
            if simulated.iter().all(|it| !it.work.is_wanted || it.end_ms.is_some()) {
                break;
            }
            if cost + forecast.cost() > COST_MAX {
                self.obstacle = TOO_LARGE;
                break;
            }
            let Some((ms, events)) = forecast.step() else { break };
            now_ms = ms;
            for (job, event) in events {
                let (work, trial) = owners[&job];
                simulated[work].record(trial, event, now_ms);
            }
        }
        self.draws.push(simulated.iter().map(|it| it.end_ms).collect());
        self.has_guessed |= forecast.has_guessed();
        cost + forecast.cost()
    }

    /// Returns the margin of the last end of `works`, if each takes longer by its own margin. A short
    /// stage on new data then hardly widens the range of a long one that it follows.
    fn margin(&self, works: &[usize]) -> f64 {
        let later = |a: (f64, f64), b: &(f64, f64)| (a.0.max(b.0), a.1.max(b.1));
        // Expected and longest time from now to the end of each work.
        let mut times: HashMap<usize, (f64, f64)> = HashMap::new();
        for number in works {
            let work = &self.works[*number];
            let awaited = work.after.iter().filter_map(|it| times.get(it));
            let (start_ms, late_start_ms) = awaited.fold((0.0, 0.0), later);
            let end_ms = self.draws.iter().find_map(|ends| ends[*number]).unwrap_or(0);
            let ms = f64::max(end_ms.saturating_sub(self.now_ms) as f64 - start_ms, 1.0);
            times.insert(*number, (start_ms + ms, ms.mul_add(work.margin.exp(), late_start_ms)));
        }
        let (expected_ms, longest_ms) = times.values().fold((0.0, 0.0), later);
        f64::ln(longest_ms / expected_ms)
    }

    /// Returns the median end of a goal. Its range has all draws, and the margin on both sides.
    pub(super) fn forecast(&self, goal: Result<Goal, String>) -> EndForecast {
        let Goal { works, left_out } = match goal {
            Ok(goal) if goal.works.is_empty() => return EndForecast::default(),
            Ok(goal) => goal,
            Err(why) => return EndForecast { end: None, note: Some(why) },
        };
        let last_end = |ends: &Vec<Option<u64>>| {
            works.iter().try_fold(self.now_ms, |last, work| Some(last.max(ends[*work]?)))
        };
        let mut ends: Vec<u64> = self.draws.iter().filter_map(last_end).collect();
        if ends.len() * 2 <= self.draws.len() {
            return EndForecast { end: None, note: Some(self.obstacle.to_owned()) };
        }
        ends.sort_unstable();
        let guessed = if self.has_guessed { MARGIN_GUESS } else { 0.0 };
        let margin = self.margin(&works) + guessed;
        let last_start_ms =
            works.iter().map(|work| self.works[*work].last_start_ms).fold(0, u64::max);
        let scaled = |end_ms: u64, by: f64| {
            let ms = ((end_ms - self.now_ms) as f64 * by.exp()) as u64;
            self.now_ms.saturating_add(ms).max(last_start_ms)
        };
        let end = ExpectedEnd {
            at_ms: scaled(ends[ends.len() / 2], 0.0),
            earliest_ms: scaled(ends[0], -margin),
            latest_ms: scaled(ends[ends.len() - 1], margin),
        };
        let note = match left_out.join("`, `") {
            names if names.is_empty() => None,
            names => Some(format!("this leaves out `{names}`, whose duration is unknown")),
        };
        EndForecast { end: Some(end), note }
    }
}
