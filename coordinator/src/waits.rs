//! Causes of attempts' current waits, for `job show`. Only the leader's memory has them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use fleetune_shared::{Attempt, JobId};
use parking_lot::Mutex;

/// Time after its last notice at which a wait is over.
const SHOWN_FOR: Duration = Duration::from_secs(8);
const TEXT_CHARS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct Waits(Mutex<HashMap<(JobId, Attempt), (Instant, String)>>);

impl Waits {
    pub(crate) fn record(&self, attempt: (JobId, Attempt), text: &str, now: Instant) {
        let mut waits = self.0.lock();
        waits.retain(|_, (until, _)| now < *until);
        waits.insert(attempt, (now + SHOWN_FOR, text.chars().take(TEXT_CHARS_MAX).collect()));
    }

    pub(crate) fn of(&self, attempt: (JobId, Attempt), now: Instant) -> Option<String> {
        self.0.lock().get(&attempt).filter(|(until, _)| now < *until).map(|(_, text)| text.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_belongs_to_one_attempt_and_ends_with_its_notices() {
        let (waits, first, now) = (Waits::default(), (JobId(1), Attempt(1)), Instant::now());
        waits.record(first, "disk", now);
        assert_eq!(waits.of(first, now).unwrap(), "disk");
        assert_eq!(waits.of((JobId(1), Attempt(2)), now), None);
        assert_eq!(waits.of(first, now + SHOWN_FOR), None);
    }
}
