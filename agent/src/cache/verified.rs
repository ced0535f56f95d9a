//! Recent verifications of blobs, so that a series of short attempts reads its base model once.
//!
//! A verification counts while the file has the same inode, size and modification time. The time
//! of its last status change is of no use, because each attempt's hard link sets it.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use fleetune_blobs::{StoredBlob, StoredError};
use fleetune_shared::BlobHash;
use parking_lot::Mutex;

use crate::blocking::blocking;

/// Time for which a verification counts. A failing disk changes bytes and leaves the metadata.
const COUNTS_FOR: Duration = Duration::from_secs(600);

/// Metadata that changes when a file is written or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileState {
    device: u64,
    inode: u64,
    bytes: u64,
    /// Seconds and nanoseconds.
    modified: (i64, i64),
}

impl FileState {
    fn of(path: &Path) -> io::Result<Self> {
        let meta = fs::metadata(path)?;
        let modified = (meta.mtime(), meta.mtime_nsec());
        Ok(Self { device: meta.dev(), inode: meta.ino(), bytes: meta.len(), modified })
    }
}

/// State of each verified blob's file, and the time until which the verification counts.
#[derive(Debug, Default)]
pub(super) struct Verifications(Mutex<HashMap<BlobHash, (FileState, Instant)>>);

impl Verifications {
    /// Verifies a blob on disk against its hash, unless an earlier verification still counts at
    /// `now`. `done` counts the bytes that are read.
    pub(super) async fn verify(
        &self,
        blob: BlobHash,
        path: &Path,
        now: Instant,
        done: &Arc<AtomicU64>,
    ) -> Result<(), StoredError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => StoredError::Missing,
            _ => StoredError::Io { path: path.to_owned(), source },
        };
        // Read first, so that a write during the verification is noticed at the next use.
        let state = FileState::of(path).map_err(failed)?;
        let earlier = self.0.lock().get(&blob).copied();
        if earlier.is_some_and(|(known, until)| known == state && now < until) {
            return Ok(());
        }
        let (owned, done) = (path.to_owned(), Arc::clone(done));
        let check = move || {
            done.store(0, Ordering::Relaxed);
            let count = |bytes| _ = done.fetch_add(bytes, Ordering::Relaxed);
            Ok(StoredBlob::open(blob, &owned).and_then(|stored| stored.verify(count)))
        };
        blocking(check).await.map_err(failed)??;
        self.record(blob, state, now);
        Ok(())
    }

    fn record(&self, blob: BlobHash, state: FileState, now: Instant) {
        let mut all = self.0.lock();
        all.retain(|_, (_, until)| now < *until);
        all.insert(blob, (state, now + COUNTS_FOR));
    }

    /// Records the use of a blob in its modification time, without ending its verification.
    pub(super) fn touch(&self, blob: BlobHash, path: &Path) -> io::Result<()> {
        let before = FileState::of(path)?;
        fleetune_blobs::touch(path)?;
        let after = FileState::of(path)?;
        if let Some((known, _)) = self.0.lock().get_mut(&blob)
            && *known == before
        {
            *known = after;
        }
        Ok(())
    }

    /// Ends the verification of a blob.
    pub(super) fn forget(&self, blob: BlobHash) {
        self.0.lock().remove(&blob);
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    /// Returns the bytes that a use of the blob `base` reads, or `None` if it is damaged.
    async fn bytes_read(all: &Verifications, path: &Path, now: Instant) -> Option<u64> {
        let done = Arc::<AtomicU64>::default();
        match all.verify(base(), path, now, &done).await {
            Ok(()) => Some(done.load(Ordering::Relaxed)),
            Err(StoredError::Damaged) => None,
            Err(error) => panic!("{error}"),
        }
    }

    fn base() -> BlobHash {
        BlobHash(*blake3::hash(b"base").as_bytes())
    }

    #[tokio::test]
    async fn an_unchanged_blob_is_read_once_until_its_verification_ends() {
        let folder = tempfile::tempdir().unwrap();
        let (all, path, now) = (Verifications::default(), folder.path().join("a"), Instant::now());
        fs::write(&path, "base").unwrap();
        assert_eq!(bytes_read(&all, &path, now).await, Some(4));
        all.touch(base(), &path).unwrap();
        fs::hard_link(&path, folder.path().join("job")).unwrap();
        assert_eq!(bytes_read(&all, &path, now + COUNTS_FOR / 2).await, Some(0));
        assert_eq!(bytes_read(&all, &path, now + COUNTS_FOR).await, Some(4));
        all.forget(base());
        assert_eq!(bytes_read(&all, &path, now + COUNTS_FOR).await, Some(4));
    }

    #[tokio::test]
    async fn a_write_ends_a_verification_also_if_a_use_follows() {
        let folder = tempfile::tempdir().unwrap();
        let (all, path, now) = (Verifications::default(), folder.path().join("a"), Instant::now());
        fs::write(&path, "base").unwrap();
        fs::File::open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(bytes_read(&all, &path, now).await, Some(4));
        fs::write(&path, "bass").unwrap();
        all.touch(base(), &path).unwrap();
        assert_eq!(bytes_read(&all, &path, now).await, None);
    }
}
