//! Cache of job inputs by hash. A base model is downloaded only once.
//!
//! A blob is verified when it arrives and again before jobs use it ([`verified`]). A damaged file
//! is downloaded again. If the cache is full, the least recently used blobs are removed
//! ([`fleetune_blobs::blobs_to_evict`]). Other agents can read the blobs (`crate::share`), but this
//! does not count as use.
//!
//! All agents of a workstation have one cache. A large file that a coordinator on the same disk
//! stores is used where it is.

mod derived;
mod paused;
mod verified;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use fleetune_blobs::{BlobFolder, Outboard, StoredBlob, StoredError};
use fleetune_proto::client::{BlobSources, Client, ClientError};
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, Notice};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use thiserror::Error;
use tracing::{info, warn};

use crate::blocking::blocking;
use paused::PausedJobs;
use verified::Verifications;

/// Error while providing an input.
#[derive(Debug, Error)]
pub(crate) enum CacheError {
    /// The download failed.
    #[error("fetching {name}: {source}")]
    Client { name: String, source: ClientError },
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Cache of blobs on the local disk.
#[derive(Debug)]
pub(crate) struct Cache {
    folder: BlobFolder,
    /// Blobs of a coordinator on this machine.
    coordinator: Option<BlobFolder>,
    /// One lock for each requested blob, held while the blob is verified, downloaded or linked.
    known: Mutex<HashMap<BlobHash, Arc<tokio::sync::Mutex<()>>>>,
    verifications: Verifications,
    paused: Arc<PausedJobs>,
    /// Maximum size of the cache.
    limit: ByteSize,
    /// Total size of the running downloads.
    pending_bytes: Mutex<u64>,
    /// Large blobs, which are reported to the coordinator. It prefers this agent for jobs that read
    /// them. The most recently used is first.
    large: Mutex<Vec<BlobHash>>,
}

/// Minimum size of a reported blob. Smaller ones are downloaded quickly.
pub(crate) const LARGE_BYTES_MIN: u64 = 16 << 20;
/// Size of a job's files from which the space for them is checked before their download.
const CHECKED_BYTES_MIN: u64 = 1 << 30;
/// Minimum size of a blob that is used from the folder of a coordinator. An own copy of a smaller
/// one costs little, and outlasts its removal there.
const BORROWED_BYTES_MIN: u64 = 128 << 20;

/// Maximum number of reported blobs. Every change of them is an entry in the coordinator's log.
const LARGE_COUNT_MAX: usize = 32;

impl Cache {
    /// Opens the cache in `root`, and removes unused blobs beyond its limit. Without a `limit`, it may
    /// use half of the disk space that is free or already used by it. `coordinator` is the data
    /// folder of one on this machine.
    pub(crate) fn new(root: PathBuf, coordinator: Option<&Path>, limit: Option<ByteSize>) -> Self {
        let folder = BlobFolder::new(root);
        remove_abandoned(&folder);
        let paused = Arc::new(PausedJobs::new(folder.root().join("paused")));
        let mut blobs = fleetune_blobs::cached(&folder);
        blobs.sort_by_key(|blob| Reverse(blob.used));
        let held: u64 = blobs.iter().map(|blob| blob.bytes).sum();
        let spare = || free_bytes(folder.root()).ok().map(|free| ByteSize((held + free) / 2));
        let limit = limit.or_else(spare).unwrap_or(ByteSize(u64::MAX));
        let large = blobs.iter().filter(|blob| blob.bytes >= LARGE_BYTES_MIN);
        let large = large.map(|blob| blob.hash).take(LARGE_COUNT_MAX).collect();
        info!("the cache contains {} of at most {limit}", ByteSize(held));
        let cache = Self {
            folder,
            coordinator: coordinator.map(|folder| BlobFolder::new(folder.join("blobs"))),
            known: Mutex::default(),
            verifications: Verifications::default(),
            paused,
            limit,
            pending_bytes: Mutex::new(0),
            large: Mutex::new(large),
        };
        for blob in fleetune_blobs::blobs_to_evict(blobs, 0, limit.0) {
            info!("{} removed from the full cache: {}", blob.hash, ByteSize(blob.bytes));
            let _ = StoredBlob::remove(&cache.unlist(blob.hash));
        }
        cache
    }

    /// Returns the folder in which trainers share tokenised rows.
    pub(crate) fn tokens(&self) -> PathBuf {
        self.folder.root().join("tokens")
    }

    /// Returns the data folder of a coordinator on this machine.
    pub(crate) fn coordinator_folder(&self) -> Option<&Path> {
        self.coordinator.as_ref()?.root().parent()
    }

    /// Returns the large blobs to report to the coordinator.
    pub(crate) fn large_blobs(&self) -> BTreeSet<BlobHash> {
        self.large.lock().iter().copied().collect()
    }

    /// Links a file into `folder` under its name. A missing file is downloaded first. `sources`
    /// contains the agents to download from, and afterwards also the source of the data. `done`
    /// counts the verified or downloaded bytes.
    pub(crate) async fn link_cached(
        &self,
        client: &Client,
        file: &ArtifactFile,
        folder: &Path,
        sources: &mut BlobSources,
        done: &Arc<AtomicU64>,
    ) -> Result<(), CacheError> {
        // Locked until the file is linked, so that the blob is not removed before.
        let entry = self.entry(file.blob);
        let _guard = entry.lock().await;
        let path = folder.join(file.name.as_str());
        if self.borrow(file, &path, done).await {
            return Ok(());
        }
        let blob = self.fetch(client, file, sources, done).await?;
        self.list(file);
        link_or_copy(blob, path).await
    }

    /// Links the coordinator's file of a blob to `to` and verifies it. Returns `false` if the blob
    /// must come from the cache or a download.
    async fn borrow(&self, file: &ArtifactFile, to: &Path, done: &Arc<AtomicU64>) -> bool {
        let Some(from) = self.borrowable(file).filter(|from| name(from, to).is_ok()) else {
            return false;
        };
        let protect = |()| {
            let protected = fs::set_permissions(&from, Permissions::from_mode(0o444));
            protected.map_err(|source| StoredError::Io { path: from.clone(), source })
        };
        match self
            .verifications
            .verify(file.blob, &from, Instant::now(), done)
            .await
            .and_then(protect)
        {
            Ok(()) => {
                self.list(file);
                true
            }
            Err(error) => {
                warn!("{}: {error}; downloaded instead", from.display());
                let _ = fs::remove_file(to);
                false
            }
        }
    }

    /// Returns a warning if the disk reports too little space for `files` even without the rest of
    /// the cache. Some network and FUSE file systems report less than they have. Files that a
    /// coordinator on this machine lends take no space.
    pub(crate) fn space_warning(&self, files: &[&ArtifactFile]) -> Option<Notice> {
        let is_lent = |file: &ArtifactFile| self.borrowable(file).is_some_and(|it| it.exists());
        let own = files.iter().filter(|file| !is_lent(file));
        let needed: u64 = own.map(|file| file.bytes.0).sum();
        if needed < CHECKED_BYTES_MIN {
            return None;
        }
        let root = self.folder.root();
        let free = free_bytes(root).ok()?;
        let held: u64 = fleetune_blobs::cached(&self.folder).iter().map(|blob| blob.bytes).sum();
        (needed > free + held).then(|| {
            Notice::warning(format!(
                "the job's files need {} of disk, and this agent's disk reports only {} with all of \
                 its cache; if the download fails, free space at {}",
                ByteSize(needed),
                ByteSize(free + held),
                root.display()
            ))
        })
    }

    /// Returns where a coordinator on this machine would store a large file that the cache lacks.
    fn borrowable(&self, file: &ArtifactFile) -> Option<PathBuf> {
        let is_wanted = file.bytes.0 >= BORROWED_BYTES_MIN && !self.path(file.blob).exists();
        Some(self.coordinator.as_ref().filter(|_| is_wanted)?.path(file.blob))
    }

    /// Reports a large file to the coordinator if a job can start without downloading it.
    pub(crate) fn list(&self, file: &ArtifactFile) {
        let is_here = || self.borrowable(file).unwrap_or_else(|| self.path(file.blob)).exists();
        let mut large = self.large.lock();
        if file.bytes.0 >= LARGE_BYTES_MIN && is_here() {
            large.retain(|it| *it != file.blob);
            large.insert(0, file.blob);
            large.truncate(LARGE_COUNT_MAX);
        }
    }

    /// Links a file as [`Cache::link_cached`], but does not keep it in the cache.
    pub(crate) async fn link_uncached(
        &self,
        client: &Client,
        file: &ArtifactFile,
        folder: &Path,
        sources: &mut BlobSources,
        done: &Arc<AtomicU64>,
    ) -> Result<(), CacheError> {
        let placed = self.link_cached(client, file, folder, sources, done).await;
        let entry = self.entry(file.blob);
        let _guard = entry.lock().await;
        self.remove_blob(file.blob).await;
        placed
    }

    /// Returns the size of a blob, or `None` if it is not in the cache.
    pub(crate) fn bytes_of(&self, blob: BlobHash) -> Option<u64> {
        fs::metadata(self.shared_path(blob)).ok().map(|meta| meta.len())
    }

    /// Opens a blob for another agent. It stays readable if it is removed in the meantime.
    pub(crate) fn open(&self, blob: BlobHash) -> Result<StoredBlob, StoredError> {
        StoredBlob::open(blob, &self.shared_path(blob))
    }

    /// Returns the file that other agents get: the cache's, or the coordinator's if a job used it.
    fn shared_path(&self, blob: BlobHash) -> PathBuf {
        let own = self.path(blob);
        let is_borrowed = !own.exists() && self.large.lock().contains(&blob);
        self.coordinator.as_ref().filter(|_| is_borrowed).map_or(own, |folder| folder.path(blob))
    }

    /// Removes a blob that was found to be damaged while another agent read it.
    pub(crate) fn drop_damaged(&self, blob: BlobHash) {
        warn!("{}: does not match its hash, removed", self.path(blob).display());
        self.verifications.forget(blob);
        let entry = self.entry(blob);
        // A blob that is locked at this moment is removed by its next verification.
        if let Ok(_guard) = entry.try_lock() {
            let _ = StoredBlob::remove(&self.unlist(blob));
        }
    }

    async fn remove_blob(&self, blob: BlobHash) {
        let path = self.unlist(blob);
        // The file system may need a second to free the space of a large file.
        let _ = blocking(move || StoredBlob::remove(&path)).await;
    }

    /// Removes a blob from the reported ones and returns its path. The file is not removed.
    fn unlist(&self, blob: BlobHash) -> PathBuf {
        self.large.lock().retain(|it| *it != blob);
        self.path(blob)
    }

    /// Removes unused blobs until `bytes` more fit into the cache, as far as possible. These bytes
    /// count as a running download until the returned guard is dropped.
    async fn make_space(&self, bytes: u64) -> PendingBytes<'_> {
        *self.pending_bytes.lock() += bytes;
        let pending_bytes = PendingBytes { cache: self, bytes };
        let wanted = *self.pending_bytes.lock();
        let (folder, paused) = (self.folder.clone(), Arc::clone(&self.paused));
        let left = self.limit.0.saturating_sub(wanted);
        let inspect = move || {
            remove_abandoned(&folder);
            let blobs = fleetune_blobs::cached(&folder);
            paused.shrink(&blobs, left);
            Ok(blobs)
        };
        let blobs = blocking(inspect).await.unwrap_or_default();
        for blob in fleetune_blobs::blobs_to_evict(blobs, wanted, self.limit.0) {
            let entry = self.entry(blob.hash);
            // A locked blob is about to be used.
            let Ok(_guard) = entry.try_lock() else { continue };
            info!("{} removed from the full cache: {}", blob.hash, ByteSize(blob.bytes));
            self.remove_blob(blob.hash).await;
        }
        pending_bytes
    }

    /// Returns the path of a verified blob, which is downloaded if it is missing. The caller must
    /// hold the lock of the blob.
    async fn fetch(
        &self,
        client: &Client,
        file: &ArtifactFile,
        sources: &mut BlobSources,
        done: &Arc<AtomicU64>,
    ) -> Result<PathBuf, CacheError> {
        let path = self.path(file.blob);
        match self.verified(file.blob, done).await {
            Ok(()) => return Ok(path),
            Err(StoredError::Missing) => {}
            Err(error) => {
                warn!("{}: {error}; fetched again", path.display());
                let why = format!("this agent's copy was damaged and is fetched again ({error})");
                sources.failures.push(why);
            }
        }
        let _pending = self.make_space(file.bytes.0).await;
        let failed_before = sources.failures.len();
        let on_progress = |bytes, _| done.store(bytes, Ordering::Relaxed);
        let download = client.download_from(sources, file.blob, file.bytes, &path, on_progress);
        let downloaded = download.await;
        for failure in &sources.failures[failed_before..] {
            warn!("{}: {failure}; not used again for this file", file.name);
        }
        let outboard = downloaded
            .map_err(|source| CacheError::Client { name: file.name.to_string(), source })?;
        seal(&outboard, &path)?;
        Ok(path)
    }

    /// Verifies a blob of the cache and records its use. Removes it if it is damaged. The caller
    /// must hold the lock of the blob.
    async fn verified(&self, blob: BlobHash, done: &Arc<AtomicU64>) -> Result<(), StoredError> {
        let path = self.path(blob);
        let verified = self.verifications.verify(blob, &path, Instant::now(), done).await;
        match &verified {
            Ok(()) => {
                if let Err(error) = self.verifications.touch(blob, &path) {
                    warn!("{}: {error}; it may be removed before others", path.display());
                }
            }
            Err(StoredError::Missing) => {}
            Err(_) => self.remove_blob(blob).await,
        }
        verified
    }

    fn entry(&self, blob: BlobHash) -> Arc<tokio::sync::Mutex<()>> {
        let mut known = self.known.lock();
        known.retain(|_, entry| Arc::strong_count(entry) > 1);
        Arc::clone(known.entry(blob).or_default())
    }

    fn path(&self, blob: BlobHash) -> PathBuf {
        self.folder.path(blob)
    }
}

/// Stores the chunk hashes of a new blob, and makes its file read-only, because trainers open it.
fn seal(outboard: &Outboard, path: &Path) -> Result<(), CacheError> {
    if let Err(error) = StoredBlob::write_outboard(outboard, path) {
        warn!("{}: chunk hashes not saved: {error}", path.display());
    }
    fs::set_permissions(path, Permissions::from_mode(0o444))
        .map_err(|source| CacheError::Io { path: path.to_owned(), source })
}

/// Links a blob to `path`. A hard link is created at once; a copy can take a while.
async fn link_or_copy(blob: PathBuf, path: PathBuf) -> Result<(), CacheError> {
    if name(&blob, &path).is_ok() {
        return Ok(());
    }
    let to = path.clone();
    let linked = blocking(move || link(&blob, &to)).await;
    linked.map_err(|source| CacheError::Io { path, source })
}

/// Removes interrupted downloads that were not resumed within a day.
fn remove_abandoned(folder: &BlobFolder) {
    for path in fleetune_blobs::abandoned(folder) {
        info!("{}: interrupted download removed", path.display());
        let _ = fs::remove_file(path);
    }
}

/// Size of a running download. It is counted until this guard is dropped.
struct PendingBytes<'a> {
    cache: &'a Cache,
    bytes: u64,
}

impl Drop for PendingBytes<'_> {
    fn drop(&mut self) {
        *self.cache.pending_bytes.lock() -= self.bytes;
    }
}

/// Returns the free disk space at `root`. The folder need not exist yet.
///
/// # Errors
/// The file system does not say.
pub fn free_bytes(root: &Path) -> io::Result<u64> {
    let stat = statvfs(root.ancestors().find(|folder| folder.exists()).unwrap_or(root))?;
    Ok(stat.blocks_available() as u64 * stat.fragment_size() as u64)
}

/// Creates a hard link, or a copy if the file system does not support hard links.
pub(crate) fn link(from: &Path, to: &Path) -> io::Result<()> {
    name(from, to).or_else(|error| match error.kind() {
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound => Err(error),
        _ => fs::copy(from, to).map(drop),
    })
}

/// Creates a hard link and its parent folder.
fn name(from: &Path, to: &Path) -> io::Result<()> {
    if let Some(folder) = to.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::hard_link(from, to)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    async fn link_cached(
        cache: &Cache,
        file: &ArtifactFile,
        folder: &Path,
    ) -> Result<(), CacheError> {
        let client = Client::connect("http://127.0.0.1:9").unwrap();
        cache.link_cached(&client, file, folder, &mut BlobSources::default(), &Arc::default()).await
    }

    /// Returns a cache whose blobs are written by the test.
    fn cache(root: &Path, limit: u64) -> Cache {
        Cache::new(root.to_owned(), None, Some(ByteSize(limit)))
    }

    fn put(root: &Path, text: &str, age: u64) -> ArtifactFile {
        let blob = BlobHash(*blake3::hash(text.as_bytes()).as_bytes());
        let name = blob.to_string();
        let path = root.join(&name[..2]).join(&name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        let used = std::time::SystemTime::now() - std::time::Duration::from_secs(age);
        File::open(&path).unwrap().set_modified(used).unwrap();
        let name = text[..1].to_owned().try_into().unwrap();
        ArtifactFile { name, bytes: ByteSize(text.len() as u64), blob }
    }

    #[tokio::test]
    async fn the_least_recently_used_blobs_without_a_job_are_evicted() {
        let folder = tempfile::tempdir().unwrap();
        let (root, job) = (folder.path().join("blobs"), folder.path().join("job"));
        let [oldest, old, new] = [("a".repeat(10), 30), ("b".repeat(10), 20), ("c".repeat(10), 10)]
            .map(|(text, age)| put(&root, &text, age));
        let cache = cache(&root, 40);
        let here = || [&oldest, &old, &new].map(|file| cache.path(file.blob).exists());

        let cut = root.join("aa/.aa.partial");
        fs::create_dir_all(cut.parent().unwrap()).unwrap();
        let two_days_ago = std::time::SystemTime::now() - std::time::Duration::from_secs(172_800);
        File::create(&cut).unwrap().set_modified(two_days_ago).unwrap();
        drop(cache.make_space(10).await);
        assert_eq!(here(), [true, true, true]);
        assert!(!cut.exists(), "an old interrupted download is removed");
        // A job uses the oldest blob. It is now the newest one, and stays while the job has a link
        // to it.
        link_cached(&cache, &oldest, &job).await.unwrap();
        let pending_bytes = cache.make_space(15).await;
        assert_eq!(here(), [true, false, true]);
        // Running downloads count.
        drop(cache.make_space(10).await);
        assert_eq!(here(), [true, false, false]);
        drop(pending_bytes);
        drop(cache.make_space(100).await);
        assert_eq!(here(), [true, false, false]);
        fs::remove_dir_all(&job).unwrap();
        drop(cache.make_space(100).await);
        assert_eq!(here(), [false, false, false]);
    }

    #[tokio::test]
    async fn the_most_recently_used_large_blobs_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        let (root, bytes) = (folder.path().join("blobs"), ByteSize(LARGE_BYTES_MIN));
        let large = |at: usize| ArtifactFile { bytes, ..put(&root, &format!("a{at}"), 0) };
        let files: Vec<_> = (0..=LARGE_COUNT_MAX).map(large).collect();
        let cache = cache(&root, u64::MAX);
        let unlisted = || files.iter().position(|it| !cache.large_blobs().contains(&it.blob));
        for file in &files {
            cache.list(file);
        }
        assert_eq!(unlisted(), Some(0));
        link_cached(&cache, &files[0], &folder.path().join("job")).await.unwrap();
        assert_eq!((unlisted(), cache.large_blobs().len()), (Some(1), LARGE_COUNT_MAX));
    }

    #[tokio::test]
    async fn a_series_of_jobs_reads_a_blob_once() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("blobs");
        let file = put(&root, "base", 10);
        let cache = cache(&root, 100);
        for expected in [4, 0, 0] {
            let done = Arc::<AtomicU64>::default();
            cache.verified(file.blob, &done).await.unwrap();
            assert_eq!(done.load(Ordering::Relaxed), expected);
        }
    }

    #[test]
    fn files_that_no_eviction_makes_space_for_get_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let small = put(folder.path(), "aaaa", 0);
        let huge = ArtifactFile { bytes: ByteSize(1 << 60), ..small.clone() };
        let cache = cache(folder.path(), 5);
        assert_eq!(cache.space_warning(&[&small]), None);
        let why = cache.space_warning(&[&small, &huge]).unwrap().to_string();
        assert!(why.contains("of disk") && why.contains(folder.path().to_str().unwrap()), "{why}");
    }

    #[test]
    fn a_cache_shrinks_to_a_lower_limit() {
        let folder = tempfile::tempdir().unwrap();
        let files = [("aaaa", 20), ("bbbb", 10)].map(|(text, age)| put(folder.path(), text, age));
        let cache = cache(folder.path(), 5);
        assert_eq!(files.map(|file| cache.bytes_of(file.blob)), [None, Some(4)]);
    }

    #[tokio::test]
    async fn shared_blob_can_be_evicted_while_it_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("blobs");
        let text = "abc".repeat(1 << 20);
        let file = put(&root, &text, 10);
        let cache = cache(&root, text.len() as u64);
        let mut chunks = cache.open(file.blob).unwrap().chunks(0, 0).unwrap();
        let mut read = chunks.next_chunk().unwrap().unwrap();
        drop(cache.make_space(1).await);
        assert_eq!(cache.bytes_of(file.blob), None);
        assert!(matches!(cache.open(file.blob), Err(StoredError::Missing)));
        while let Some(chunk) = chunks.next_chunk().unwrap() {
            read.extend(chunk);
        }
        assert!(read == text.as_bytes());
        let left = fs::read_dir(cache.path(file.blob).parent().unwrap()).unwrap();
        assert_eq!(left.count(), 0, "its chunk hashes are removed too");
    }
}
