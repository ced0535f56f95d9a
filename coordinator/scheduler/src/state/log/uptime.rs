//! Time that leaders have measured. Only this time ages a result or counts against a limit.
//!
//! ```text
//!   date    ──├── span ──┤ election, outage or set clock ├── span ──┤──▶
//!   uptime    ├──────────┤                               ├──────────┤
//! ```
//!
//! Within a span, the date has advanced with one monotonic clock. `super::clock` applies the steps
//! between spans to the rest of the state.

use std::collections::BTreeMap;

use fleetune_shared::JobId;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

/// Maximum number of spans. The oldest are merged, so that dates age under a clock that is often set.
const SPANS_MAX: usize = 1_000;

/// The leader's clocks at the time of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClockReading {
    pub(in crate::state) stopwatch: u64,
    elapsed_ms: u64,
    date_ms: u64,
    /// Silence of the entry's agent, if this leader has heard it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) silent_ms: Option<u64>,
    /// Run times that the entry's agent has measured.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) ran_ms: BTreeMap<JobId, u64>,
}

impl ClockReading {
    /// Creates a reading. `stopwatch` identifies a monotonic clock that was started `elapsed_ms`
    /// ago; each term of a leader has its own.
    #[must_use]
    pub fn new(stopwatch: u64, elapsed_ms: u64, date_ms: u64) -> Self {
        Self { stopwatch, elapsed_ms, date_ms, silent_ms: None, ran_ms: BTreeMap::new() }
    }

    /// Adds, for an agent that joins or is lost, the time since its last message in this term, and
    /// the time for which it says that its attempts have run.
    #[must_use]
    pub fn of_agent(self, silent_ms: Option<u64>, ran_ms: BTreeMap<JobId, u64>) -> Self {
        Self { silent_ms, ran_ms, ..self }
    }
}

/// Two dates whose difference was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct MeasuredSpan {
    pub(in crate::state) from_ms: u64,
    pub(in crate::state) to_ms: u64,
}

impl MeasuredSpan {
    pub(in crate::state) fn ms(self) -> u64 {
        self.to_ms.saturating_sub(self.from_ms)
    }

    /// Returns one span for this one and the next, by which no date is older than it is. The dates of
    /// `next` lose the step between both, so a span that is shorter than that step is dropped.
    fn merged(self, next: Self) -> Self {
        if self.ms() < next.from_ms.saturating_sub(self.to_ms) {
            return next;
        }
        Self { to_ms: self.to_ms.saturating_add(next.ms()).min(next.to_ms), ..self }
    }
}

/// Way of the date to a reading: measured time up to `measured_ms`, then a step to `date_ms`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Advance {
    pub(super) measured_ms: u64,
    pub(super) date_ms: u64,
    /// Whether no leader has watched the step, so that it may be an outage.
    pub(super) is_gap: bool,
}

/// Measured time of the fleet. It is empty until an entry has a reading.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct Uptime {
    /// Stopwatch and elapsed time of the last reading, unless an entry without one has followed.
    pub(super) last: Option<(u64, u64)>,
    /// Oldest first.
    spans: Vector<MeasuredSpan>,
    /// Attempts whose agents were not heard since a gap, up to their last sign of life.
    pub(in crate::state) unheard: OrdMap<JobId, MeasuredSpan>,
}

impl Uptime {
    pub(in crate::state) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns whether the last entry had a reading.
    pub(in crate::state) fn is_measuring(&self) -> bool {
        self.last.is_some()
    }

    /// Returns the way from the fleet's date `clock_ms` to a reading; `None` for one that a later
    /// reading has overtaken.
    pub(super) fn advance_to(&self, clock_ms: u64, reading: &ClockReading) -> Option<Advance> {
        let ClockReading { stopwatch, elapsed_ms, date_ms, .. } = *reading;
        let passed_ms = match self.last {
            Some((same, before_ms)) if same == stopwatch => {
                Some(elapsed_ms.checked_sub(before_ms)?)
            }
            Some(_) => None,
            // The first reading of a log that began without readings.
            None => date_ms.checked_sub(clock_ms).filter(|ms| *ms <= elapsed_ms),
        };
        let measured_ms = clock_ms.saturating_add(passed_ms.unwrap_or(0));
        Some(Advance { measured_ms, date_ms, is_gap: passed_ms.is_none() })
    }

    pub(super) fn record(&mut self, reading: &ClockReading, advance: Advance) {
        let Advance { measured_ms, date_ms, .. } = advance;
        let continues = self.last.replace((reading.stopwatch, reading.elapsed_ms)).is_some();
        match self.spans.back_mut() {
            Some(span) if continues => span.to_ms = measured_ms,
            Some(_) => {}
            // The dates of an earlier version keep the age that its log had given them.
            None => self.spans.push_back(MeasuredSpan { from_ms: 0, to_ms: measured_ms }),
        }
        if !continues || measured_ms != date_ms {
            self.spans.push_back(MeasuredSpan { from_ms: date_ms, to_ms: date_ms });
        }
        if self.spans.len() > SPANS_MAX {
            let second = self.spans.remove(1);
            self.spans[0] = self.spans[0].merged(second);
        }
    }

    /// Gives all dates the age 0.
    pub(super) fn restart(&mut self, clock_ms: u64) {
        self.spans = Vector::unit(MeasuredSpan { from_ms: clock_ms, to_ms: clock_ms });
    }

    /// Returns the spans, newest first, each with the time that was measured after it.
    fn newest_first(&self) -> impl Iterator<Item = (MeasuredSpan, u64)> {
        self.spans.iter().rev().scan(0, |later_ms: &mut u64, span| {
            Some((*span, std::mem::replace(later_ms, later_ms.saturating_add(span.ms()))))
        })
    }

    /// Returns the least time that has passed since the fleet had a date. A clock that was set back
    /// shows a date twice; the later one counts.
    pub(super) fn age_ms(&self, date_ms: u64) -> u64 {
        let has_date =
            |(span, _): &(MeasuredSpan, u64)| (span.from_ms..=span.to_ms).contains(&date_ms);
        if let Some((span, later_ms)) = self.newest_first().find(has_date) {
            return later_ms + (span.to_ms - date_ms);
        }
        // A date without a reading is at least as old as the spans that have followed it.
        let later = self.spans.iter().rev().take_while(|span| span.from_ms > date_ms);
        let is_beyond_all = self.spans.iter().all(|span| span.to_ms < date_ms);
        match is_beyond_all {
            true => self.spans.back().map_or(0, |span| span.ms()),
            false => later.map(|span| span.ms()).sum(),
        }
    }

    /// Returns the time that is left until a deadline, if steps of the date do not count.
    pub(super) fn left_ms(&self, deadline_ms: u64) -> u64 {
        let set_in = self.newest_first().find(|(span, _)| span.from_ms <= deadline_ms);
        set_in.map_or(0, |(span, later_ms)| deadline_ms.saturating_sub(span.to_ms + later_ms))
    }
}
