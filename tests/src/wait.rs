//! Waiting for a condition.

use std::thread;
use std::time::{Duration, Instant};

/// Time after which a wait counts as a hang. It is far beyond what a busy machine needs.
pub const TIMEOUT: Duration = Duration::from_secs(900);

/// Calls `ask` until it returns a value. It should be cheap, and so start no process.
///
/// # Panics
/// After [`TIMEOUT`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        let waited = begun.elapsed();
        assert!(waited < TIMEOUT, "waited more than {TIMEOUT:?} for {what}");
        thread::sleep((waited / 8).clamp(Duration::from_millis(10), Duration::from_millis(250)));
    }
}

/// Calls `holds` until it returns `true`, as [`wait_for`] does.
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(()));
}
