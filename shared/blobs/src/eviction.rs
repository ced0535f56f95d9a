//! Blobs in a cache, and selection of the least recently used ones for removal.
//!
//! ```text
//!   <root>/ab/abcd…            one blob; its modification time is its last use by a job
//!   <root>/ab/abcd….outline    hashes of its chunks
//!   <root>/ab/.abcd….partial   running or interrupted download
//! ```
//!
//! A blob with a second hard link is used by a running job. Its removal would free no space.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use fleetune_spec::BlobHash;

use crate::BlobFolder;
use crate::folder::hash_of;

/// Blob in a cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedBlob {
    pub hash: BlobHash,
    pub path: PathBuf,
    pub bytes: u64,
    /// Time of the last use by a job.
    pub used: SystemTime,
    /// `true` if a job's folder contains a link to the blob.
    pub in_use: bool,
}

impl CachedBlob {
    fn of(path: PathBuf, meta: &Metadata) -> Option<Self> {
        let hash = hash_of(&path)?;
        let used = meta.modified().ok()?;
        Some(Self { hash, path, bytes: meta.len(), used, in_use: meta.nlink() > 1 })
    }
}

/// Time after which an interrupted download is removed.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Returns the files in `folder` with their metadata. Files that are removed meanwhile are skipped.
fn files(folder: &BlobFolder) -> impl Iterator<Item = (PathBuf, Metadata)> {
    let files = folder.files().unwrap_or_default().into_iter();
    files.filter_map(|path| {
        let meta = fs::metadata(&path).ok().filter(Metadata::is_file)?;
        Some((path, meta))
    })
}

/// Returns all blobs in the cache `folder`.
#[must_use]
pub fn cached(folder: &BlobFolder) -> Vec<CachedBlob> {
    files(folder).filter_map(|(path, meta)| CachedBlob::of(path, &meta)).collect()
}

/// Returns interrupted downloads that were not resumed in time.
#[must_use]
pub fn abandoned(folder: &BlobFolder) -> Vec<PathBuf> {
    let old = |meta: &Metadata| {
        let age = meta.modified().ok().and_then(|at| at.elapsed().ok());
        age.is_some_and(|age| age > PARTIAL_AGE_MAX)
    };
    let partial = |path: &Path| path.extension().is_some_and(|e| e == "partial");
    files(folder).filter(|(path, meta)| partial(path) && old(meta)).map(|(path, _)| path).collect()
}

/// Returns the blobs to remove so that `incoming` more bytes fit within `limit`. These are the least
/// recently used ones without a running job, and not more than necessary.
pub fn blobs_to_evict(mut blobs: Vec<CachedBlob>, incoming: u64, limit: u64) -> Vec<CachedBlob> {
    let total: u64 = blobs.iter().map(|blob| blob.bytes).sum();
    let mut over = total.saturating_add(incoming).saturating_sub(limit);
    blobs.retain(|blob| !blob.in_use);
    blobs.sort_by(|a, b| a.used.cmp(&b.used).then_with(|| a.hash.0.cmp(&b.hash.0)));
    let goes = |blob: &&CachedBlob| {
        let goes = over > 0;
        over = over.saturating_sub(blob.bytes);
        goes
    };
    let count = blobs.iter().take_while(goes).count();
    blobs.truncate(count);
    blobs
}

/// Sets the last use of the blob at `path` to the current time.
pub fn touch(path: &Path) -> io::Result<()> {
    File::open(path)?.set_modified(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn blob(name: u8, bytes: u64, used: u64, in_use: bool) -> CachedBlob {
        let used = UNIX_EPOCH + Duration::from_secs(used);
        CachedBlob { hash: BlobHash([name; 32]), path: PathBuf::new(), bytes, used, in_use }
    }

    fn gone(blobs: &[CachedBlob], incoming: u64, limit: u64) -> Vec<u8> {
        blobs_to_evict(blobs.to_vec(), incoming, limit).iter().map(|blob| blob.hash.0[0]).collect()
    }

    #[test]
    fn eviction_is_lru_and_minimal() {
        let blobs = [blob(1, 40, 3, false), blob(2, 30, 1, false), blob(3, 20, 2, true)];
        assert_eq!(gone(&blobs, 10, 100), [0u8; 0]);
        assert_eq!(gone(&blobs, 11, 100), [2]);
        assert_eq!(gone(&blobs, 40, 100), [2]);
        assert_eq!(gone(&blobs, 41, 100), [2, 1]);
        // Blobs of running jobs stay, even above the limit.
        assert_eq!(gone(&blobs, 500, 100), [2, 1]);
        assert_eq!(gone(&blobs, u64::MAX, 100), [2, 1]);
    }

    #[test]
    fn listing_marks_blobs_in_use() {
        let folder = tempfile::tempdir().unwrap();
        let name = "ab".repeat(32);
        let path = folder.path().join("ab").join(&name);
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(&path, "blob").unwrap();
        fs::write(folder.path().join("ab/.part"), "half of another").unwrap();
        let cache = BlobFolder::new(folder.path().into());
        let found = cached(&cache);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].bytes, found[0].in_use), (4, false));

        File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        fs::hard_link(&path, folder.path().join("a job's")).unwrap();
        assert!(cached(&cache)[0].in_use);
        assert_eq!(cached(&cache)[0].used, UNIX_EPOCH);
        touch(&path).unwrap();
        assert!(cached(&cache)[0].used > found[0].used - Duration::from_secs(60));
    }

    #[test]
    fn a_cut_download_is_kept_for_a_day() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("ab")).unwrap();
        let path = folder.path().join("ab/.abcd.partial");
        let file = File::create(&path).unwrap();
        let cache = BlobFolder::new(folder.path().into());
        assert!(abandoned(&cache).is_empty());
        file.set_modified(SystemTime::now() - PARTIAL_AGE_MAX - Duration::from_secs(60)).unwrap();
        assert_eq!(abandoned(&cache), [path]);
    }
}
