//! Ends of several simulations, reduced to a best guess and a range.

use fleetune_shared::internal::ExpectedEnd;

use super::simulation::{Workload, simulate};

/// Maximum number of simulations. Each draws other lengths and ranks for the trials.
const DRAWS_MAX: u64 = 9;
/// Cost after which no further simulation begins.
const VISITS_SHARED: usize = 200_000;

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

/// Results of the simulations of a workload.
pub(super) struct Outcomes {
    now_ms: u64,
    /// Uncertainty of each work that no draw covers, as the logarithm of a factor.
    margins: Vec<f64>,
    /// End of each work in each draw.
    draws: Vec<Vec<Option<u64>>>,
    /// Reason why a work has no end in a draw.
    obstacle: &'static str,
}

impl Outcomes {
    pub(super) const TOO_LARGE: &'static str = "too much work is ahead of it to simulate";

    /// Returns outcomes in which nothing ends.
    pub(super) fn none(obstacle: &'static str) -> Self {
        Self { now_ms: 0, margins: Vec::new(), draws: Vec::new(), obstacle }
    }

    /// Simulates a workload. `stuck` is the reason to give for work that gets no GPU.
    pub(super) fn of(workload: &Workload, stuck: &'static str) -> Self {
        let mut outcomes = Self::none(stuck);
        outcomes.now_ms = workload.now_ms;
        outcomes.margins = workload.works.iter().map(|work| work.margin).collect();
        let mut visits = 0;
        for draw in 0..DRAWS_MAX {
            let outcome = simulate(workload, draw);
            outcomes.draws.push(outcome.ends_ms);
            if outcome.is_cut {
                outcomes.obstacle = Self::TOO_LARGE;
            }
            visits += outcome.visits;
            if visits > VISITS_SHARED {
                break;
            }
        }
        outcomes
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
        let margin = works.iter().map(|work| self.margins[*work]).fold(0.0, f64::max);
        let scaled = |end_ms: u64, by: f64| {
            self.now_ms.saturating_add(((end_ms - self.now_ms) as f64 * by.exp()) as u64)
        };
        let end = ExpectedEnd {
            at_ms: ends[ends.len() / 2],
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
