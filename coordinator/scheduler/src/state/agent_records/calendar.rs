//! Time of one agent by day, and by week for older days.
//!
//! The bounds are counts, not ages, so a wrong clock drops nothing.

use std::collections::BTreeMap;

use fleetune_shared::Day;
use fleetune_shared::agent_history::{AgentPeriod, AgentTime};
use serde::{Deserialize, Serialize};

use super::condition::AgentCondition;
use crate::state::accounting::ledger::days_of;

/// Number of an agent's latest days that are never summed by week.
pub const DAYS_MIN: usize = 35;
/// Maximum number of weeks before them.
pub const WEEKS_MAX: usize = 53;

/// Milliseconds in each [`AgentCondition`], by the number of a day or of a week's Monday.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AgentCalendar {
    /// Date before which nothing is stored.
    pub(super) known_since_ms: u64,
    days: BTreeMap<u32, [u64; 7]>,
    weeks: BTreeMap<u32, [u64; 7]>,
}

/// Returns the Monday of a day's week. Day 0 was a Thursday.
pub(super) fn monday(day: u32) -> u32 {
    day.saturating_sub((day % 7 + 3) % 7)
}

fn add_to(sums: &mut BTreeMap<u32, [u64; 7]>, day: u32, times: [u64; 7]) {
    for (sum, ms) in sums.entry(day).or_default().iter_mut().zip(times) {
        *sum += ms;
    }
}

fn period(day: u32, days: u32, times: [u64; 7]) -> AgentPeriod {
    let [jobs_ms, booked_ms, idle_ms, owner_ms, drained_ms, faulty_ms, offline_ms] = times;
    let time =
        AgentTime { jobs_ms, booked_ms, idle_ms, owner_ms, drained_ms, faulty_ms, offline_ms };
    AgentPeriod { start_ms: Day(day).start_ms(), days, time }
}

impl AgentCalendar {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { known_since_ms: now_ms, days: BTreeMap::new(), weeks: BTreeMap::new() }
    }

    /// Adds the time between two dates; none if the second is earlier.
    pub(super) fn add(&mut self, condition: AgentCondition, from_ms: u64, to_ms: u64) {
        if condition == AgentCondition::Returned {
            return;
        }
        for (day, ms) in days_of(from_ms, to_ms) {
            self.days.entry(day.0).or_default()[condition as usize] += ms;
        }
        // A week is summed whole, so that no row of a table has a part of one.
        while self.days.len() >= DAYS_MIN + 7
            && let Some(week) = self.days.keys().next().copied().map(monday)
        {
            while let Some(first) = self.days.first_entry().filter(|it| monday(*it.key()) == week) {
                add_to(&mut self.weeks, week, first.remove());
            }
        }
        while self.weeks.len() > WEEKS_MAX
            && let Some((week, _)) = self.weeks.pop_first()
        {
            self.known_since_ms = self.known_since_ms.max(Day(week + 7).start_ms());
        }
    }

    /// Gives the days other numbers, after a clock has returned to `now_ms`.
    pub(super) fn move_days(&mut self, moved: &impl Fn(u32) -> u32, now_ms: u64) {
        for (day, times) in std::mem::take(&mut self.days) {
            add_to(&mut self.days, moved(day), times);
        }
        for (week, times) in std::mem::take(&mut self.weeks) {
            add_to(&mut self.weeks, monday(moved(week)), times);
        }
        self.known_since_ms = self.known_since_ms.min(now_ms);
    }

    /// Returns the periods that end after the start of `since`, oldest first.
    pub(super) fn periods(&self, since: Day, by_week: bool) -> Vec<AgentPeriod> {
        let mut weeks = BTreeMap::new();
        for (week, times) in self.weeks.range(monday(since.0)..) {
            add_to(&mut weeks, *week, *times);
        }
        let mut periods = Vec::new();
        for (day, times) in self.days.range(since.0..) {
            if by_week {
                add_to(&mut weeks, monday(*day), *times);
            } else {
                periods.push(period(*day, 1, *times));
            }
        }
        periods.extend(weeks.into_iter().map(|(week, times)| period(week, 7, times)));
        periods.sort_by_key(|it| it.start_ms);
        periods
    }
}
