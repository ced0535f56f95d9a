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
pub fn wait_for<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
    poll(what, ask, |waited| {
        (waited / 8).clamp(Duration::from_millis(10), Duration::from_millis(250))
    })
}

/// Like [`wait_for`], for an end, which no test can miss. It asks less often, because a request
/// costs the test and the coordinator several milliseconds.
#[track_caller]
pub fn wait_for_end<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
    poll(&format!("{what} to end"), ask, |waited| {
        (waited / 4).clamp(Duration::from_millis(100), Duration::from_secs(1))
    })
}

/// Calls `ask` until it returns a value. `pause` gets the time since the first call.
#[track_caller]
fn poll<T>(what: &str, mut ask: impl FnMut() -> Option<T>, pause: fn(Duration) -> Duration) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        let waited = begun.elapsed();
        assert!(waited < TIMEOUT, "waited more than {TIMEOUT:?} for {what}");
        thread::sleep(pause(waited));
    }
}

/// Calls `holds` until it returns `true`, as [`wait_for`] does.
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(()));
}
