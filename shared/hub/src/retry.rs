//! Decision whether and when a failed request is repeated.

use std::time::{Duration, SystemTime};

use backon::{BackoffBuilder, ExponentialBuilder};
use fleetune_spec::retry_after::retry_after;
use reqwest::header::HeaderMap;

/// Most retries of a request without progress.
pub const RETRIES_MAX: u32 = 5;
/// The same if no connection was made.
pub const UNCONNECTED_RETRIES_MAX: u32 = 2;
/// Longest pause that the hub may ask for. Its limits apply to five minutes.
pub const ASKED_MAX: Duration = Duration::from_secs(330);
/// Pause before the first retry. Each further one is twice as long.
pub const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// Failure that can end by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transient {
    /// No connection was made, as on a machine without a network.
    NoConnection,
    /// An error of the server, a time-out, a cut connection or damaged bytes.
    Fault,
    /// The hub names the time to wait.
    Limited(Duration),
}

/// Number of retries and length of pauses that a caller accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// The caller has another way, such as cached files.
    Short,
    Full,
}

/// Returns the pause before the next try after `failures` failures in a row; `None` to give up.
pub(crate) fn pause(transient: Transient, failures: u32, policy: RetryPolicy) -> Option<Duration> {
    let (retries, asked_max) = match (policy, transient) {
        (RetryPolicy::Short, _) => (1, Duration::from_secs(3)),
        (RetryPolicy::Full, Transient::NoConnection) => (UNCONNECTED_RETRIES_MAX, ASKED_MAX),
        (RetryPolicy::Full, _) => (RETRIES_MAX, ASKED_MAX),
    };
    let pauses = ExponentialBuilder::new().with_min_delay(FIRST_PAUSE);
    let mut pauses = pauses.with_max_times(retries as usize).build();
    let backoff = pauses.nth(failures.saturating_sub(1) as usize)?;
    match transient {
        Transient::Limited(asked) => (asked <= asked_max).then(|| asked.max(backoff)),
        Transient::NoConnection | Transient::Fault => Some(backoff),
    }
}

/// Returns the pause of the headers `Retry-After: 10` or `RateLimit: "api";r=0;t=10`. The latter comes with every
/// answer, and its `t` is the rest of a window, which matters only if no request remains.
pub(crate) fn asked_pause(headers: &HeaderMap) -> Option<Duration> {
    retry_after(headers, SystemTime::now()).or_else(|| {
        let limit = headers.get("ratelimit")?.to_str().ok()?;
        let number = |key: &str| {
            limit.split(';').find_map(|it| it.trim().strip_prefix(key))?.trim().parse::<u64>().ok()
        };
        number("t=").filter(|_| number("r=") == Some(0)).map(Duration::from_secs)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses_ms(transient: Transient, policy: RetryPolicy) -> Vec<u128> {
        (1..).map_while(|n| pause(transient, n, policy)).map(|it| it.as_millis()).collect()
    }

    #[test]
    fn pauses_double_and_end() {
        assert_eq!(pauses_ms(Transient::Fault, RetryPolicy::Full), [500, 1000, 2000, 4000, 8000]);
        assert_eq!(pauses_ms(Transient::NoConnection, RetryPolicy::Full), [500, 1000]);
        assert_eq!(pauses_ms(Transient::Fault, RetryPolicy::Short), [500]);
    }

    #[test]
    fn the_hub_sets_the_pause_within_a_limit() {
        let asked = |seconds| Transient::Limited(Duration::from_secs(seconds));
        assert_eq!(pauses_ms(asked(3), RetryPolicy::Full), [3000, 3000, 3000, 4000, 8000]);
        assert_eq!(pauses_ms(asked(60), RetryPolicy::Short), []);
        assert_eq!(pauses_ms(asked(86_400), RetryPolicy::Full), []);
        let mut headers = HeaderMap::new();
        assert_eq!(asked_pause(&headers), None);
        headers.insert("ratelimit", "\"api\";r=480;t=280".parse().unwrap());
        assert_eq!(asked_pause(&headers), None);
        headers.insert("ratelimit", "\"api\";r=0;t=55".parse().unwrap());
        assert_eq!(asked_pause(&headers), Some(Duration::from_secs(55)));
        headers.insert("retry-after", "7".parse().unwrap());
        assert_eq!(asked_pause(&headers), Some(Duration::from_secs(7)));
    }
}
