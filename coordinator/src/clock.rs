//! Wall-clock time that does not jump. It advances with the monotonic clock, and is compared with
//! the wall clock only in [`Clock::sync_to_wall_clock`]. If the wall clock was set, the caller of `sync_to_wall_clock`
//! moves its stored times by the same step, so that no lease expires.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use fleetune_scheduler::state::ClockReading;
use parking_lot::Mutex;

/// Minimum difference to the wall clock that is corrected.
const STEP_MS_MIN: u64 = 1_000;

#[derive(Debug)]
pub(crate) struct Clock {
    started: Instant,
    /// Wall-clock time at `started`, corrected by the last `sync_to_wall_clock`.
    started_ms: AtomicU64,
    stopwatch: Mutex<Option<Stopwatch>>,
}

/// Monotonic clock of one term.
#[derive(Clone, Copy, Debug)]
struct Stopwatch {
    term: u64,
    /// Random, because the numbers of terms repeat after a restore.
    id: u32,
    /// Its start, in milliseconds after that of the clock.
    zero_ms: u64,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self {
            started: Instant::now(),
            started_ms: AtomicU64::new(wall_ms()),
            stopwatch: Mutex::default(),
        }
    }

    /// Returns milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started_ms.load(Ordering::Relaxed) + self.started.elapsed().as_millis() as u64
    }

    /// Returns the date, and the time since the first reading in this term.
    pub(crate) fn read(&self, term: u64) -> ClockReading {
        let mut stopwatch = self.stopwatch.lock();
        let ms = self.started.elapsed().as_millis() as u64;
        stopwatch.take_if(|it| it.term < term);
        let start = || Stopwatch { term, id: uuid::Uuid::new_v4().as_fields().0, zero_ms: ms };
        let Stopwatch { id, zero_ms, .. } = *stopwatch.get_or_insert_with(start);
        ClockReading::new(id.into(), ms - zero_ms, self.started_ms.load(Ordering::Relaxed) + ms)
    }

    /// Adopts the time of the wall clock. Returns the change in milliseconds if there is one.
    pub(crate) fn sync_to_wall_clock(&self) -> Option<i64> {
        self.set(wall_ms())
    }

    fn set(&self, wall_ms: u64) -> Option<i64> {
        let now_ms = self.now_ms();
        if now_ms.abs_diff(wall_ms) < STEP_MS_MIN {
            return None;
        }
        let elapsed_ms = self.started.elapsed().as_millis() as u64;
        self.started_ms.store(wall_ms.saturating_sub(elapsed_ms), Ordering::Relaxed);
        Some(wall_ms.wrapping_sub(now_ms).cast_signed())
    }
}

/// Latest differences between another machine's wall clock and this one's.
#[derive(Debug, Default)]
pub(crate) struct RemoteClock(Mutex<[Option<i64>; 3]>);

impl RemoteClock {
    /// Takes note of the time in a message that has just arrived.
    pub(crate) fn record(&self, sent_ms: Option<u64>) {
        let mut samples = self.0.lock();
        samples.rotate_right(1);
        samples[0] = sent_ms.map(|ms| ms.wrapping_sub(wall_ms()).cast_signed());
    }

    /// Returns the largest difference, because a delayed message makes a clock look behind.
    pub(crate) fn ahead_ms(&self) -> Option<i64> {
        self.0.lock().iter().flatten().copied().max()
    }
}

pub(crate) fn wall_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_a_wall_clock_that_was_set() {
        let clock = Clock::start();
        let (now_ms, year_ms) = (clock.now_ms(), 365 * 24 * 3_600_000);
        assert_eq!(clock.set(now_ms + 500), None);
        let step = clock.set(now_ms + year_ms).unwrap();
        assert!(step.abs_diff(year_ms as i64) < 60_000, "{step}");
        assert!(clock.now_ms() >= now_ms + year_ms);
        assert!(clock.set(now_ms).is_some_and(|step| step < 0));
        assert!(clock.now_ms() < now_ms + 60_000);
    }
}
