//! Store for uploaded blobs.
//!
//! ```text
//!   partial/<hash>      grows with each chunk, kept when an upload is interrupted, never served
//!        │ length and hash verified, file synced
//!        ▼ file renamed, folder synced
//!   blobs/ab/<hash>     complete, with its outboard
//!        │ a chunk does not match its hash
//!        ▼
//!   quarantine/<hash>   damaged, never served, kept until the blob is stored again
//!
//!   set-aside/<cluster>/<hash>   blobs of a lost database, never removed, linked back on request
//! ```

mod damage;
mod linked;
mod orphans;
mod scrub;
mod sweep;
mod upload;

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use fleetune_spec::BlobHash;
use parking_lot::{Mutex, MutexGuard};

pub use self::linked::LinkedUpload;
pub use self::scrub::Scrub;
pub use self::upload::Upload;
use crate::error::io_error;
use crate::retention::Retention;
use crate::{
    BlobError, BlobFolder, CHUNK_BYTES_MAX, Outboard, OutboardHasher, StoredBlob, StoredError,
    UPLOAD_ID_BYTES_MAX,
};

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
    /// Number of complete blobs that were removed or quarantined.
    removals: Arc<AtomicU64>,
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
            removals: Arc::default(),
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

    /// Returns the size of a complete blob, without extending its retention.
    pub fn size(&self, hash: BlobHash) -> Result<Option<u64>, BlobError> {
        let path = self.complete_path(hash);
        match fs::metadata(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            metadata => Ok(Some(metadata.map_err(io_error("look at", &path))?.len())),
        }
    }

    /// Returns a number that grows whenever a complete blob is removed or quarantined.
    #[must_use]
    pub fn removals(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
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

    /// Creates a hard link to a complete blob, and its parent folders.
    pub fn link(&self, hash: BlobHash, to: &Path) -> Result<(), BlobError> {
        to.parent().map_or(Ok(()), fs::create_dir_all).map_err(io_error("create", to))?;
        fs::hard_link(self.complete_path(hash), to).map_err(io_error("create", to))
    }

    /// Records that a job or a result refers to these blobs, so that no upload needs them any more.
    pub fn mark_referenced(&self, blobs: &HashSet<BlobHash>) {
        self.retention().complete(blobs, Instant::now());
    }

    /// Returns all complete blobs and their files.
    fn complete_blobs(&self) -> Result<Vec<(BlobHash, PathBuf)>, BlobError> {
        self.whole.blobs().map_err(io_error("list", self.whole.root()))
    }

    pub(crate) fn complete_path(&self, hash: BlobHash) -> PathBuf {
        self.whole.path(hash)
    }

    pub(crate) fn partial_path(&self, hash: BlobHash) -> PathBuf {
        partial_path_in(&self.folder, hash)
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
        sync_folder(shard)?;
        // A damaged copy only takes space from now on. Usually there is none.
        let _ = fs::remove_file(self.quarantine_path(hash));
        Ok(())
    }

    /// Returns the folder of a complete blob's file, and creates it if it is missing.
    fn shard_of<'a>(&'a self, whole: &'a Path) -> Result<&'a Path, BlobError> {
        let shard = whole.parent().unwrap_or(&self.folder);
        fs::create_dir_all(shard).map_err(io_error("create", shard))?;
        // A concurrent upload may have created the folder, and not synced it yet.
        sync_folder(self.whole.root())?;
        Ok(shard)
    }
}

fn partial_path_in(store: &Path, hash: BlobHash) -> PathBuf {
    store.join("partial").join(hash.to_string())
}

fn sync_folder(path: &Path) -> Result<(), BlobError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(io_error("sync", path))
}
