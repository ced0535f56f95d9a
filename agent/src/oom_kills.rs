//! Number of processes that the kernel has killed for lack of memory since its start.

use std::time::{Duration, Instant};

use fleetune_system::memory::oom_kills;
use parking_lot::Mutex;

/// Value of the counter at one time, or `None` if the kernel does not report it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OomKills(Option<u64>);

impl OomKills {
    pub(crate) fn now() -> Self {
        Self(oom_kills())
    }

    /// Returns a value that is at most a few seconds old. The kernel sums all its event counters
    /// for every read, so the last value is reused.
    pub(crate) fn cached() -> Self {
        const MAX_AGE: Duration = Duration::from_secs(5);
        static LAST: Mutex<Option<(Instant, OomKills)>> = Mutex::new(None);
        let mut last = LAST.lock();
        let (_, kills) = match *last {
            Some(look) if look.0.elapsed() < MAX_AGE => look,
            _ => *last.insert((Instant::now(), Self::now())),
        };
        kills
    }

    /// Returns whether the counter has increased since this value.
    pub(crate) fn has_increased(self) -> bool {
        self.0.zip(Self::now().0).is_some_and(|(before, now)| now > before)
    }
}
