//! Limits of open requests, by the memory that they may take.

use std::collections::HashMap;
use std::sync::Arc;

use fleetune_proto::serving::WINDOW_BYTES;
use parking_lot::Mutex;

/// Limit of one caller: 256 requests with short bodies.
pub const CALLER_BYTES_MAX: usize = 256 * WINDOW_BYTES;
/// Limit of all callers together.
pub const BYTES_MAX: usize = 4 * CALLER_BYTES_MAX;

/// Memory of open requests by caller.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quota(Arc<Mutex<HashMap<String, usize>>>);

/// Part of the quota, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    quota: Quota,
    caller: String,
    bytes: usize,
}

impl Quota {
    /// Admits a request with a body of this size, unless its caller or all callers have too many.
    pub(crate) fn admit(&self, caller: String, body_bytes: usize) -> Option<Permit> {
        let mut permit = Permit { quota: self.clone(), caller, bytes: 0 };
        permit.grow_to(body_bytes.max(WINDOW_BYTES)).then_some(permit)
    }
}

impl Permit {
    /// Holds at least `bytes` from now on. Returns whether the quota allows that.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let mut open = self.quota.0.lock();
        let own = open.get(&self.caller).copied().unwrap_or(0) + more;
        if own > CALLER_BYTES_MAX || open.values().sum::<usize>() + more > BYTES_MAX {
            return false;
        }
        open.insert(self.caller.clone(), own);
        self.bytes += more;
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.quota.0.lock();
        let left = open.remove(&self.caller).unwrap_or(0).saturating_sub(self.bytes);
        if left > 0 {
            open.insert(std::mem::take(&mut self.caller), left);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_cannot_use_up_the_quota_of_all() {
        let quota = Quota::default();
        let fill = |caller: &str, bytes| -> Vec<_> {
            std::iter::from_fn(|| quota.admit(caller.into(), bytes)).collect()
        };
        let open = [fill("a", 10), fill("b", 2 << 20), fill("c", 0), fill("d", 0), fill("e", 0)];
        assert_eq!(open.each_ref().map(Vec::len), [256, 32, 256, 256, 0]);
        drop(open);
        assert!(quota.0.lock().is_empty());
    }

    #[test]
    fn a_body_of_unknown_size_counts_as_it_arrives() {
        let quota = Quota::default();
        let mut permits = [(); 2].map(|()| quota.admit("a".into(), 0).unwrap());
        assert!(!permits[0].grow_to(CALLER_BYTES_MAX));
        assert!(permits[0].grow_to(CALLER_BYTES_MAX - WINDOW_BYTES));
        assert!(permits[1].grow_to(WINDOW_BYTES) && !permits[1].grow_to(WINDOW_BYTES + 1));
        drop(permits);
        assert!(quota.0.lock().is_empty());
    }
}
