//! Named parts of long work, such as loading weights, and the log lines that show their progress.
//!
//! The engine begins and advances phases from any thread. A thread that has a clock turns them into
//! lines with [`PhaseLog`].

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::progress;

/// Start of every line that shows progress.
pub const LINE_PREFIX: &str = "in progress: ";

/// Age at which a phase is first shown.
const FIRST_AFTER: Duration = Duration::from_secs(2);

/// Shortest time between two lines of a phase.
const INTERVAL_MIN: Duration = Duration::from_secs(5);

static RUNNING: Mutex<Vec<Arc<Counter>>> = Mutex::new(Vec::new());
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

#[derive(Debug)]
struct Counter {
    id: u64,
    name: &'static str,
    done: AtomicU64,
    total: u64,
}

fn running() -> MutexGuard<'static, Vec<Arc<Counter>>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Phase that runs until this value is dropped.
#[derive(Debug)]
pub struct Phase(Arc<Counter>);

impl Phase {
    /// Begins a phase of `total` units, or of an unknown length if that is 0.
    #[must_use]
    pub fn begin(name: &'static str, total: usize) -> Self {
        let (id, total) = (NEXT_ID.fetch_add(1, Relaxed), total as u64);
        let counter = Arc::new(Counter { id, name, done: AtomicU64::new(0), total });
        running().push(Arc::clone(&counter));
        Self(counter)
    }

    /// Counts one finished unit, also for [`progress::units`].
    pub fn advance(&self) {
        self.0.done.fetch_add(1, Relaxed);
        progress::advance();
    }
}

impl Drop for Phase {
    fn drop(&mut self) {
        running().retain(|counter| counter.id != self.0.id);
    }
}

/// Returns the line for work of which `done` of `total` units are finished after `age`.
#[must_use]
pub fn line(name: &str, done: u64, total: u64, age: Duration) -> String {
    let percent = (u128::from(done) * 100).checked_div(total.into());
    let percent =
        percent.map_or_else(String::new, |percent| format!("{} % after ", percent.min(100)));
    format!("{LINE_PREFIX}{name}, {percent}{} s", age.as_secs())
}

/// Returns the age at which a phase is shown next. Lines become rarer, so that an hour of work logs
/// about 25 of them.
#[must_use]
pub fn next_line_at(age: Duration) -> Duration {
    if age < FIRST_AFTER { FIRST_AFTER } else { age + INTERVAL_MIN.max(age / 4) }
}

/// Source of log lines for the running phases.
#[derive(Debug, Default)]
pub struct PhaseLog {
    /// Time at which each phase was first seen, and its age at the next line.
    seen: HashMap<u64, (Duration, Duration)>,
}

impl PhaseLog {
    /// Returns the lines that are due at `now`, the time since any fixed moment.
    pub fn lines(&mut self, now: Duration) -> Vec<String> {
        let running = running().clone();
        self.seen.retain(|id, _| running.iter().any(|counter| counter.id == *id));
        let due = running.iter().filter_map(|counter| {
            let (begun, next) = self.seen.entry(counter.id).or_insert((now, FIRST_AFTER));
            let age = now.saturating_sub(*begun);
            (age >= *next).then(|| {
                *next = next_line_at(age);
                line(counter.name, counter.done.load(Relaxed), counter.total, age)
            })
        });
        due.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phase_is_shown_from_two_seconds_on_until_it_ends() {
        let mut log = PhaseLog::default();
        let mut at = |seconds| log.lines(Duration::from_secs(seconds));
        let (counted, open) = (Phase::begin("loading", 4), Phase::begin("reading", 0));
        assert!(at(10).is_empty() && at(11).is_empty());
        counted.advance();
        assert_eq!(at(12), ["in progress: loading, 25 % after 2 s", "in progress: reading, 2 s"]);
        drop(open);
        assert!(at(16).is_empty());
        assert_eq!(at(17), ["in progress: loading, 25 % after 7 s"]);
        drop(counted);
        assert!(at(100).is_empty());
    }
}
