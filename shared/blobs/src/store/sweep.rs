//! Removal of blobs and interrupted uploads that are not needed any more.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use fleetune_spec::BlobHash;

use super::BlobStore;
use crate::error::io_error;
use crate::folder::{hash_of, list};
use crate::retention::Retention;
use crate::{BlobError, StoredBlob};

/// Time after which an interrupted upload is removed.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

impl BlobStore {
    /// Removes interrupted uploads that are too old, and blobs that are neither in `kept` nor were
    /// requested for an upload within `keep_for`. `kept` must be determined after `now`. Returns
    /// the number of removed blobs.
    pub fn sweep(
        &self,
        kept: HashSet<BlobHash>,
        keep_for: Duration,
        now: Instant,
    ) -> Result<usize, BlobError> {
        let is_retained = |retention: &Retention, hash| retention.retains(hash, keep_for, now);
        let removed = self.remove(&self.blobs_except(&kept)?, is_retained)?;
        self.finish_sweep(kept, keep_for, now)?;
        Ok(removed)
    }

    /// Sweeps as [`Self::sweep`] does, but removes exactly those of the blobs `released` that were
    /// not requested since `now`. The list must be determined after `now`.
    pub fn sweep_released(
        &self,
        released: &[BlobHash],
        kept: HashSet<BlobHash>,
        keep_for: Duration,
        now: Instant,
    ) -> Result<usize, BlobError> {
        let removed = self.remove(released, |it, hash| it.was_requested_since(hash, now))?;
        self.finish_sweep(kept, keep_for, now)?;
        Ok(removed)
    }

    /// Returns the complete blobs that are not in `kept`.
    pub fn blobs_except(&self, kept: &HashSet<BlobHash>) -> Result<Vec<BlobHash>, BlobError> {
        let all = self.complete_blobs()?.into_iter().map(|(hash, _)| hash);
        Ok(all.filter(|hash| !kept.contains(hash)).collect())
    }

    /// Returns whether a sweep at `now` would keep a blob that no job refers to.
    #[must_use]
    pub fn retains(&self, hash: BlobHash, keep_for: Duration, now: Instant) -> bool {
        self.retention().retains(hash, keep_for, now)
    }

    fn remove(
        &self,
        blobs: &[BlobHash],
        is_retained: impl Fn(&Retention, BlobHash) -> bool,
    ) -> Result<usize, BlobError> {
        let mut removed = 0;
        for &hash in blobs {
            // Locked until the blob is removed, see `stat`.
            let retention = self.retention();
            if is_retained(&retention, hash) {
                continue;
            }
            let path = self.complete_path(hash);
            match StoredBlob::remove(&path) {
                // Another sweep was faster.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                outcome => outcome.map_err(io_error("remove", &path))?,
            }
            self.removals.fetch_add(1, Ordering::Release);
            removed += 1;
        }
        Ok(removed)
    }

    /// Removes old interrupted uploads, and expired records of requests.
    fn finish_sweep(
        &self,
        kept: HashSet<BlobHash>,
        keep_for: Duration,
        now: Instant,
    ) -> Result<(), BlobError> {
        let today = SystemTime::now();
        let is_given_up = |path: &Path| {
            let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
            modified.is_ok_and(|at| today.duration_since(at).is_ok_and(|age| age > PARTIAL_AGE_MAX))
        };
        let partial = self.folder.join("partial");
        for path in list(&partial).map_err(io_error("list", &partial))? {
            let retention = self.retention();
            let held = hash_of(&path).is_some_and(|hash| retention.retains(hash, keep_for, now));
            // The system clock may have changed, so the file's age alone is not enough.
            if !held && is_given_up(&path) {
                fs::remove_file(&path).map_err(io_error("remove", &path))?;
            }
        }
        self.retention().finish_sweep(kept, keep_for, now);
        Ok(())
    }
}
