//! The leader's cache of which members hold which blobs, and the blobs of requests under way.
//!
//! A member deletes a blob only after the leader has released it, which also removes it from this
//! cache. The cache lasts for one term, because another leader may have released anything.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_shared::BlobHash;
use parking_lot::Mutex;

/// Time after which the cache is emptied. A member may have found its copy damaged since.
const CACHED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Confirmations(Mutex<Records>);

#[derive(Debug, Default)]
struct Records {
    /// Term and time in which `holders` was emptied.
    since: Option<(u64, Instant)>,
    holders: HashMap<BlobHash, BTreeSet<u64>>,
    /// Number of [`Pinned`] values with each blob.
    pins: HashMap<BlobHash, usize>,
}

/// Blobs that no member deletes while this value exists.
#[derive(Debug)]
pub(crate) struct Pinned {
    confirmations: Arc<Confirmations>,
    blobs: Vec<BlobHash>,
}

impl Records {
    fn holders(&mut self, term: u64, now: Instant) -> &mut HashMap<BlobHash, BTreeSet<u64>> {
        if !self.since.is_some_and(|(of, at)| of == term && now < at + CACHED_FOR) {
            (self.since, self.holders) = (Some((term, now)), HashMap::new());
        }
        &mut self.holders
    }
}

impl Confirmations {
    pub(crate) fn pin(self: &Arc<Self>, blobs: Vec<BlobHash>) -> Pinned {
        let pins = &mut self.0.lock().pins;
        blobs.iter().for_each(|blob| *pins.entry(*blob).or_default() += 1);
        Pinned { confirmations: Arc::clone(self), blobs }
    }

    pub(crate) fn pinned(&self) -> HashSet<BlobHash> {
        self.0.lock().pins.keys().copied().collect()
    }

    /// Returns the members that have confirmed each of the pinned blobs.
    pub(crate) fn holders(
        &self,
        Pinned { blobs, .. }: &Pinned,
        term: u64,
        now: Instant,
    ) -> HashMap<BlobHash, BTreeSet<u64>> {
        let mut records = self.0.lock();
        let holders = records.holders(term, now);
        blobs.iter().map(|blob| (*blob, holders.get(blob).cloned().unwrap_or_default())).collect()
    }

    /// Records that a member holds blobs, which were pinned since it was asked in `term`.
    pub(crate) fn confirm(&self, member: u64, blobs: &[BlobHash], term: u64, now: Instant) {
        let mut records = self.0.lock();
        let holders = records.holders(term, now);
        blobs.iter().for_each(|blob| _ = holders.entry(*blob).or_default().insert(member));
    }

    /// Returns whether members may delete a blob, and forgets its holders if so. No request can pin
    /// it while `is_unused` runs.
    pub(crate) fn release(&self, blob: BlobHash, is_unused: impl FnOnce() -> bool) -> bool {
        let mut records = self.0.lock();
        let is_released = !records.pins.contains_key(&blob) && is_unused();
        if is_released {
            records.holders.remove(&blob);
        }
        is_released
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let pins = &mut self.confirmations.0.lock().pins;
        for blob in &self.blobs {
            match pins.get_mut(blob) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = pins.remove(blob),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOB: BlobHash = BlobHash([1; 32]);

    #[test]
    fn a_confirmation_ends_with_a_release_with_its_term_and_with_time() {
        let (cache, now) = (Arc::<Confirmations>::default(), Instant::now());
        let is_cached =
            |term, now| cache.holders(&cache.pin(vec![BLOB]), term, now)[&BLOB] == [7].into();
        cache.confirm(7, &[BLOB], 1, now);
        assert!(!cache.release(BLOB, || false) && is_cached(1, now));
        assert!(cache.release(BLOB, || true) && !is_cached(1, now));
        cache.confirm(7, &[BLOB], 1, now);
        assert!(!is_cached(2, now));
        cache.confirm(7, &[BLOB], 2, now);
        assert!(is_cached(2, now + CACHED_FOR / 2) && !is_cached(2, now + CACHED_FOR));
    }

    #[test]
    fn a_blob_is_not_released_until_its_last_request_has_ended() {
        let cache = Arc::<Confirmations>::default();
        let (first, second) = (cache.pin(vec![BLOB, BLOB]), cache.pin(vec![BLOB]));
        drop(first);
        assert!(!cache.release(BLOB, || true));
        drop(second);
        assert!(cache.release(BLOB, || true) && cache.pinned().is_empty());
    }
}
