//! Security of a coordinator: its certificate authority, its audit log and limits for each caller.

pub(crate) mod cookie;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Instant;

use fleetune_proto::tls::Authority;
use fleetune_scheduler::state::State;
use parking_lot::Mutex;

use crate::audit::{AuditLine, AuditLog};
use crate::error::Error;

/// Average rate of one caller's requests.
pub const REQUESTS_PER_SECOND: f64 = 200.0;
/// Requests that one caller may send at once after a pause.
pub const REQUESTS_BURST: f64 = 2000.0;
const REQUESTS: Rate = Rate { per_second: REQUESTS_PER_SECOND, burst: REQUESTS_BURST };
/// Refusals of one caller in the audit log. Without a limit, they could push the changes out of it.
const REFUSALS: Rate = Rate { per_second: 0.2, burst: 1000.0 };

/// Returns whether a fleet has ever given out a token. On loopback, the first token records the
/// authority.
pub(crate) fn has_logins(state: &State) -> bool {
    state.access().authority().is_some() || state.access().users().next().is_some()
}

/// Returns whether a user of this name has a token now.
pub(crate) fn is_user(state: &State, name: &str) -> bool {
    state.access().users().any(|(user, _)| user.as_str() == name)
}

/// Returns whether a name is that of a present or a revoked user. Work under any other name was
/// submitted by an admin.
pub(crate) fn has_had_token(state: &State, name: &str) -> bool {
    is_user(state, name) || state.access().is_revoked(name)
}

/// Parts of a coordinator that admit callers and record what they do.
#[derive(Debug)]
pub(crate) struct Security {
    /// Whether the coordinator's account needs no token, which holds on loopback if the system tells
    /// who has connected. Members then use no TLS.
    pub(crate) admits_own_account: bool,
    pub(crate) authority: Authority,
    pub(crate) audit: AuditLog,
    requests: Mutex<HashMap<String, TokenBucket>>,
    refusals: Mutex<HashMap<String, TokenBucket>>,
}

/// Average number of events, and the number that is allowed at once after a pause.
struct Rate {
    per_second: f64,
    burst: f64,
}

/// Allowance of a caller.
#[derive(Debug)]
struct TokenBucket {
    tokens: f64,
    filled: Instant,
    /// Events over the limit since the last one within it.
    exceeded: u64,
}

impl Rate {
    /// Counts an event. Returns `None` over the limit, and otherwise how many were over it before.
    fn count(
        &self,
        buckets: &Mutex<HashMap<String, TokenBucket>>,
        caller: &str,
        now: Instant,
    ) -> Option<u64> {
        let mut buckets = buckets.lock();
        let full = TokenBucket { tokens: self.burst, filled: now, exceeded: 0 };
        let bucket = buckets.entry(caller.into()).or_insert(full);
        let seconds = now.saturating_duration_since(bucket.filled).as_secs_f64();
        bucket.tokens = (bucket.tokens + seconds * self.per_second).min(self.burst);
        bucket.filled = now;
        if bucket.tokens < 1.0 {
            bucket.exceeded += 1;
            return None;
        }
        bucket.tokens -= 1.0;
        Some(std::mem::take(&mut bucket.exceeded))
    }
}

impl Security {
    pub(crate) fn new(
        authority: Authority,
        folder: &Path,
        admits_own_account: bool,
    ) -> io::Result<Self> {
        let (audit, requests, refusals) =
            (AuditLog::open(folder)?, Mutex::default(), Mutex::default());
        Ok(Self { admits_own_account, authority, audit, requests, refusals })
    }

    /// Counts a request. Returns an error if the caller sends too many.
    pub(crate) fn count_request(&self, caller: &str, now: Instant) -> Result<(), Error> {
        REQUESTS.count(&self.requests, caller, now).map(drop).ok_or(Error::Busy)
    }

    /// Writes a line to the audit log. Refusals beyond the caller's limit are only counted.
    pub(crate) fn record(&self, caller: &str, line: AuditLine, now: Instant) {
        let is_refusal = line.error.is_some();
        let omitted =
            if is_refusal { REFUSALS.count(&self.refusals, caller, now) } else { Some(0) };
        if let Some(omitted) = omitted {
            self.audit.record(line, omitted);
        }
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
        let security = Security::new(authority, folder.path(), false).unwrap();
        let now = Instant::now();
        let count = |caller, now| security.count_request(caller, now).is_ok();
        let accepted = (0..3000).filter(|_| count("ann", now)).count();
        assert_eq!(accepted, REQUESTS.burst as usize);
        assert!(count("bob", now));
        assert!(count("ann", now + Duration::from_secs(1)));
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_displaces_no_change() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path()).unwrap();
        let security = Security::new(authority, folder.path(), false).unwrap();
        let record = |error: Option<&str>, now| {
            let (who, subject, error) = ("x".into(), "é".repeat(9000), error.map(Into::into));
            let line = AuditLine { at_ms: 0, who, action: "a", subject, error, from: None };
            security.record("stranger", line, now);
        };
        let now = Instant::now();
        (0..1200).for_each(|_| record(Some("no"), now));
        record(None, now);
        record(Some("no"), now + Duration::from_secs(5));
        let text = std::fs::read_to_string(folder.path().join("audit.jsonl")).unwrap();
        assert_eq!(text.lines().count(), 1002);
        assert!(text.ends_with("\"omitted\":200}\n") && text.lines().all(|line| line.len() < 2100));
    }
}
