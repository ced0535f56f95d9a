//! Security of a coordinator that other machines can reach: its certificate authority, its audit log
//! and limits for each caller.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Instant;

use fleetune_proto::tls::Authority;
use parking_lot::Mutex;

use crate::audit::AuditLog;
use crate::error::Error;

/// Requests of one caller per second, on average.
const REQUESTS_PER_SECOND: f64 = 200.0;
/// Requests that a caller can send at once after a pause.
const REQUESTS_BURST: f64 = 2000.0;

/// Parts of a coordinator that exist only if other machines can reach it.
#[derive(Debug)]
pub(crate) struct Security {
    pub(crate) authority: Authority,
    pub(crate) audit: AuditLog,
    requests: Mutex<HashMap<String, TokenBucket>>,
}

/// Available requests of a caller.
#[derive(Debug)]
struct TokenBucket {
    tokens: f64,
    filled: Instant,
}

impl Security {
    pub(crate) fn new(authority: Authority, folder: &Path) -> io::Result<Self> {
        Ok(Self { authority, audit: AuditLog::open(folder)?, requests: Mutex::default() })
    }

    /// Counts a request. Returns an error if the caller sends too many.
    pub(crate) fn count_request(&self, caller: &str, now: Instant) -> Result<(), Error> {
        let mut requests = self.requests.lock();
        if !requests.contains_key(caller) {
            requests.insert(caller.into(), TokenBucket { tokens: REQUESTS_BURST, filled: now });
        }
        let Some(bucket) = requests.get_mut(caller) else { return Ok(()) };
        let seconds = now.saturating_duration_since(bucket.filled).as_secs_f64();
        bucket.tokens = (bucket.tokens + seconds * REQUESTS_PER_SECOND).min(REQUESTS_BURST);
        bucket.filled = now;
        if bucket.tokens < 1.0 {
            return Err(Error::Busy);
        }
        bucket.tokens -= 1.0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fleetune_proto::tls::Authority;

    use super::*;

    #[test]
    fn a_caller_that_sends_too_much_waits_and_others_do_not() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path()).unwrap();
        let security = Security::new(authority, folder.path()).unwrap();
        let now = Instant::now();
        let count = |caller, now| security.count_request(caller, now).is_ok();
        let accepted = (0..3000).filter(|_| count("ann", now)).count();
        assert_eq!(accepted, REQUESTS_BURST as usize);
        assert!(count("bob", now));
        assert!(count("ann", now + Duration::from_secs(1)));
    }
}
