//! Store for uploaded blobs.
//!
//! ```text
//!   partial/<hash>      grows with each chunk, kept when an upload is interrupted, never served
//!        │ length and hash verified, file synced
//!        ▼ file renamed, folder synced
//!   blobs/ab/<hash>     complete, with its outboard
//!        │ a chunk does not match its hash
//!        ▼
//!   quarantine/<hash>   damaged, kept for inspection, never served
//!
//!   set-aside/<cluster>/<hash>   blobs of a lost database, never removed, linked back on request
//! ```

mod upload;

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use fleetune_shared::BlobHash;
use parking_lot::{Mutex, MutexGuard};

pub use self::upload::Upload;
use crate::error::io_error;
use crate::folder::{hash_of, list};
use crate::retention::Retention;
use crate::{
    BlobError, BlobFolder, CHUNK_BYTES_MAX, Outboard, OutboardHasher, StoredBlob, StoredError,
    UPLOAD_ID_BYTES_MAX,
};

/// Time after which an interrupted upload is removed.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Contains one folder for each cluster whose blobs this one does not know.
const ORPHANS: &str = "set-aside";

/// Stored part of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Complete { bytes: u64 },
    Partial { bytes: u64 },
    Absent,
}

/// Store for blobs in one folder.
#[derive(Clone, Debug)]
pub struct BlobStore {
    folder: PathBuf,
    /// Complete blobs.
    whole: BlobFolder,
    /// Blobs with a running upload. Each partial file has only one writer.
    uploading: Arc<Mutex<HashSet<BlobHash>>>,
    retention: Arc<Mutex<Retention>>,
    /// Id of the upload that this handle's requests belong to; empty if there is none.
    upload: Arc<str>,
}

/// Exclusive right to write a blob's partial file.
#[derive(Debug)]
pub(crate) struct UploadGuard {
    hash: BlobHash,
    uploading: Arc<Mutex<HashSet<BlobHash>>>,
}

impl Drop for UploadGuard {
    fn drop(&mut self) {
        self.uploading.lock().remove(&self.hash);
    }
}

impl BlobStore {
    /// Opens or creates the store.
    pub fn open(folder: &Path) -> Result<Self, BlobError> {
        for name in ["blobs", "partial", "quarantine"] {
            let path = folder.join(name);
            fs::create_dir_all(&path).map_err(io_error("create", &path))?;
        }
        sync_folder(folder)?;
        Ok(Self {
            folder: folder.to_owned(),
            whole: BlobFolder::new(folder.join("blobs")),
            uploading: Arc::default(),
            retention: Arc::new(Mutex::new(Retention::new(Instant::now()))),
            upload: "".into(),
        })
    }

    /// Returns a handle for the requests of one upload. `id` is empty if the client sent none.
    pub fn for_upload(&self, id: &str) -> Result<Self, BlobError> {
        if id.len() > UPLOAD_ID_BYTES_MAX {
            return Err(BlobError::UploadId(id.len()));
        }
        Ok(Self { upload: id.into(), ..self.clone() })
    }

    fn retention(&self) -> MutexGuard<'_, Retention> {
        self.retention.lock()
    }

    /// Extends the retention of a blob without a job, and of all other blobs of its upload.
    pub(crate) fn renew(&self, hash: BlobHash) {
        self.retention().renew(&self.upload, hash, Instant::now());
    }

    /// Returns how much of a blob is stored. Extends its retention, because the caller is about to
    /// use it.
    pub fn stat(&self, hash: BlobHash) -> Result<Presence, BlobError> {
        // Locked until the end, so that a blob is not removed after it was found.
        let mut retention = self.retention();
        let path = self.complete_path(hash);
        let presence = match fs::metadata(&path) {
            Ok(metadata) => Presence::Complete { bytes: metadata.len() },
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(io_error("look at", &path)(error));
            }
            Err(_) if self.restore_orphan(hash)? => {
                let metadata = fs::metadata(&path).map_err(io_error("look at", &path))?;
                Presence::Complete { bytes: metadata.len() }
            }
            Err(_) => match fs::metadata(self.partial_path(hash)) {
                Ok(metadata) => Presence::Partial { bytes: metadata.len() },
                Err(_) => return Ok(Presence::Absent),
            },
        };
        retention.renew(&self.upload, hash, Instant::now());
        Ok(presence)
    }

    /// Starts or continues the upload of a blob of `bytes` bytes at `offset`. Returns `None` if the
    /// blob is already stored.
    pub fn upload(
        &self,
        hash: BlobHash,
        bytes: u64,
        offset: u64,
    ) -> Result<Option<Upload>, BlobError> {
        if self.contains(hash, bytes)? {
            return Ok(None);
        }
        let right = self.lock_upload(hash)?;
        Upload::begin(self.clone(), right, hash, bytes, offset).map(Some)
    }

    /// Stores a whole blob durably. Overwrites the partial file of an interrupted upload.
    pub fn put(&self, hash: BlobHash, bytes: &[u8]) -> Result<(), BlobError> {
        let mut hasher = OutboardHasher::default();
        hasher.update(bytes);
        let outboard = hasher.finish();
        if outboard.blob() != hash {
            return Err(BlobError::Mismatch { named: hash, found: outboard.blob() });
        }
        if self.contains(hash, bytes.len() as u64)? {
            return Ok(());
        }
        let _guard = self.lock_upload(hash)?;
        let path = self.partial_path(hash);
        let write = || {
            let mut file = File::create(&path)?;
            file.write_all(bytes)?;
            file.sync_all()
        };
        write().map_err(io_error("write", &path))?;
        self.publish(&outboard)
    }

    /// Returns a path for a file whose hash is not known yet. It is removed after a day without a
    /// write, as an interrupted upload is. `name` is a plain file name.
    #[must_use]
    pub fn incoming_path(&self, name: &str) -> PathBuf {
        self.folder.join("partial").join(format!("incoming-{name}"))
    }

    /// Moves a synced file of [`Self::incoming_path`] into the store, and returns its hash.
    pub fn adopt(&self, path: &Path) -> Result<BlobHash, BlobError> {
        let mut hasher = OutboardHasher::default();
        let mut read = || {
            let (mut file, mut chunk) = (File::open(path)?, vec![0; CHUNK_BYTES_MAX]);
            loop {
                match file.read(&mut chunk)? {
                    0 => return Ok(()),
                    count => hasher.update(&chunk[..count]),
                }
            }
        };
        read().map_err(io_error("read", path))?;
        let outboard = hasher.finish();
        self.publish_from(path, &outboard)?;
        Ok(outboard.blob())
    }

    /// Returns whether a complete blob with this size is stored.
    fn contains(&self, hash: BlobHash, bytes: u64) -> Result<bool, BlobError> {
        match self.stat(hash)? {
            Presence::Complete { bytes: stored } if stored == bytes => Ok(true),
            Presence::Complete { bytes: stored } => {
                Err(BlobError::Length { hash, sent: stored, declared: bytes })
            }
            Presence::Partial { .. } | Presence::Absent => Ok(false),
        }
    }

    fn lock_upload(&self, hash: BlobHash) -> Result<UploadGuard, BlobError> {
        let mut uploading = self.uploading.lock();
        if !uploading.insert(hash) {
            return Err(BlobError::Contended(hash));
        }
        Ok(UploadGuard { hash, uploading: Arc::clone(&self.uploading) })
    }

    /// Opens a complete blob.
    pub fn open_complete(&self, hash: BlobHash) -> Result<StoredBlob, BlobError> {
        let open = || StoredBlob::open(hash, &self.complete_path(hash));
        let opened = match open() {
            Err(StoredError::Missing) if self.restore_orphan(hash)? => open(),
            opened => opened,
        };
        opened.map_err(|error| self.read_error(hash, error))
    }

    /// Converts an error from reading a blob. Moves a damaged blob to the quarantine.
    pub fn read_error(&self, hash: BlobHash, error: StoredError) -> BlobError {
        match error {
            StoredError::Missing => BlobError::Missing(hash),
            StoredError::Offset(bytes) => BlobError::End { hash, bytes },
            StoredError::Damaged => match self.quarantine(hash) {
                Ok(()) => BlobError::Damaged(hash),
                Err(error) => error,
            },
            StoredError::Io { path, source } => BlobError::Io { action: "read", path, source },
        }
    }

    /// Records that a job or a result refers to these blobs, so that no upload needs them any more.
    pub fn mark_referenced(&self, blobs: &HashSet<BlobHash>) {
        self.retention().complete(blobs, Instant::now());
    }

    /// Removes interrupted uploads that are too old, and blobs that are neither in `kept` nor were
    /// requested for an upload within `keep_for`. `kept` must be determined after `now`. Returns
    /// the number of removed blobs.
    pub fn sweep(
        &self,
        kept: HashSet<BlobHash>,
        keep_for: Duration,
        now: Instant,
    ) -> Result<usize, BlobError> {
        let mut removed = 0;
        for (hash, path) in self.complete_blobs()? {
            if kept.contains(&hash) {
                continue;
            }
            // Locked until the blob is removed, see `stat`.
            let retention = self.retention();
            if !retention.retains(hash, keep_for, now) {
                StoredBlob::remove(&path).map_err(io_error("remove", &path))?;
                removed += 1;
            }
        }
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
        Ok(removed)
    }

    /// Moves blobs that are not in `kept` to the folder of their cluster, which sweeps ignore.
    /// Returns the folder and the number of moved blobs.
    pub fn archive_orphans(
        &self,
        kept: &HashSet<BlobHash>,
        cluster: &str,
    ) -> Result<(PathBuf, usize), BlobError> {
        let destination = self.folder.join(ORPHANS).join(cluster);
        fs::create_dir_all(&destination).map_err(io_error("create", &destination))?;
        let mut moved = 0;
        for (hash, path) in
            self.complete_blobs()?.into_iter().filter(|(hash, _)| !kept.contains(hash))
        {
            StoredBlob::rename(&path, &destination.join(hash.to_string()))
                .map_err(io_error("set aside", &path))?;
            moved += 1;
        }
        sync_folder(&destination)?;
        Ok((destination, moved))
    }

    /// Makes a blob available again that was set aside. Returns `false` if there is none. The file
    /// in the cluster's folder remains.
    fn restore_orphan(&self, hash: BlobHash) -> Result<bool, BlobError> {
        let Some(from) = self.orphan_paths(hash).next() else { return Ok(false) };
        let whole = self.complete_path(hash);
        let shard = self.shard_of(&whole)?;
        match fs::hard_link(&from, &whole) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(io_error("link", &from)(error));
            }
            _ => sync_folder(shard)?,
        }
        Ok(true)
    }

    /// Returns the paths of a blob that was set aside.
    fn orphan_paths(&self, hash: BlobHash) -> impl Iterator<Item = PathBuf> {
        let clusters = fs::read_dir(self.folder.join(ORPHANS)).into_iter().flatten().flatten();
        clusters.map(move |c| c.path().join(hash.to_string())).filter(|path| path.exists())
    }

    /// Returns all complete blobs and their files.
    fn complete_blobs(&self) -> Result<Vec<(BlobHash, PathBuf)>, BlobError> {
        self.whole.blobs().map_err(io_error("list", self.whole.root()))
    }

    pub(crate) fn complete_path(&self, hash: BlobHash) -> PathBuf {
        self.whole.path(hash)
    }

    pub(crate) fn partial_path(&self, hash: BlobHash) -> PathBuf {
        self.folder.join("partial").join(hash.to_string())
    }

    /// Moves a verified and synced partial file to the complete blobs.
    pub(crate) fn publish(&self, outboard: &Outboard) -> Result<(), BlobError> {
        self.publish_from(&self.partial_path(outboard.blob()), outboard)
    }

    fn publish_from(&self, partial: &Path, outboard: &Outboard) -> Result<(), BlobError> {
        let hash = outboard.blob();
        let whole = self.complete_path(hash);
        let shard = self.shard_of(&whole)?;
        self.renew(hash);
        // A missing outboard is computed again when it is needed.
        let _ = StoredBlob::write_outboard(outboard, &whole);
        fs::rename(partial, &whole).map_err(io_error("rename", partial))?;
        sync_folder(shard)
    }

    /// Returns the folder of a complete blob's file, and creates it if it is missing.
    fn shard_of<'a>(&'a self, whole: &'a Path) -> Result<&'a Path, BlobError> {
        let shard = whole.parent().unwrap_or(&self.folder);
        if !shard.exists() {
            fs::create_dir_all(shard).map_err(io_error("create", shard))?;
            sync_folder(self.whole.root())?;
        }
        Ok(shard)
    }

    /// Moves a damaged blob to the quarantine.
    fn quarantine(&self, hash: BlobHash) -> Result<(), BlobError> {
        let whole = self.complete_path(hash);
        let destination = self.folder.join("quarantine").join(hash.to_string());
        tracing::error!(blob = %hash, "damaged on disk, moved to {}", destination.display());
        // Other hard links to the same file would make it available again.
        let inode = |path: &Path| fs::metadata(path).map(|metadata| metadata.ino()).ok();
        let damaged = inode(&whole);
        for path in self.orphan_paths(hash).filter(|path| inode(path) == damaged) {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
        fs::rename(&whole, &destination).map_err(io_error("quarantine", &whole))
    }
}

fn sync_folder(path: &Path) -> Result<(), BlobError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(io_error("sync", path))
}
