//! Blobs that no longer match their hash.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use fleetune_spec::BlobHash;

use super::BlobStore;
use crate::error::io_error;
use crate::{BlobError, StoredError};

impl BlobStore {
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

    /// Reads a complete blob against its hash. Moves a damaged one to the quarantine.
    pub fn verify(&self, hash: BlobHash) -> Result<(), BlobError> {
        self.open_complete(hash)?.verify(|_| {}).map_err(|error| self.read_error(hash, error))
    }

    /// Returns whether a blob is complete, without extending its retention. A file of another size
    /// than `bytes` is verified, and quarantined if it is damaged.
    pub fn has(&self, hash: BlobHash, bytes: u64) -> Result<bool, BlobError> {
        match self.size(hash)? {
            None => Ok(false),
            Some(stored) if stored == bytes => Ok(true),
            Some(_) => match self.verify(hash) {
                Err(BlobError::Damaged(_) | BlobError::Missing(_)) => Ok(false),
                verified => verified.map(|()| true),
            },
        }
    }

    /// Moves a damaged blob to the quarantine.
    fn quarantine(&self, hash: BlobHash) -> Result<(), BlobError> {
        let (whole, destination) = (self.complete_path(hash), self.quarantine_path(hash));
        // Other hard links to the same file would make it available again.
        let inode = |path: &Path| fs::metadata(path).map(|metadata| metadata.ino()).ok();
        let damaged = inode(&whole);
        for path in self.orphan_paths(hash).filter(|path| inode(path) == damaged) {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
        match fs::rename(&whole, &destination) {
            // Another reader has found the damage too.
            Err(error) if error.kind() == ErrorKind::NotFound && damaged.is_none() => return Ok(()),
            moved => moved.map_err(io_error("quarantine", &whole))?,
        }
        self.removals.fetch_add(1, Ordering::Release);
        tracing::error!(blob = %hash, "damaged on disk, moved to {}", destination.display());
        Ok(())
    }

    pub(super) fn quarantine_path(&self, hash: BlobHash) -> PathBuf {
        self.folder.join("quarantine").join(hash.to_string())
    }
}
