//! Upload of a blob.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;

use fleetune_spec::BlobHash;

use super::{BlobStore, UploadGuard};
use crate::error::io_error;
use crate::{BlobError, CHUNK_BYTES_MAX, OutboardHasher};

/// Upload of a blob by one request. If it is dropped early, the received bytes are kept, so that a
/// later request can continue.
#[derive(Debug)]
pub struct Upload {
    store: BlobStore,
    file: File,
    hasher: OutboardHasher,
    hash: BlobHash,
    declared: u64,
    present: u64,
    _guard: UploadGuard,
}

impl BlobStore {
    /// Returns the unverified bytes of an upload at `offset`, at most one chunk. They are empty if
    /// it has no more yet, or has ended.
    pub fn read_partial(&self, hash: BlobHash, offset: u64) -> Result<Vec<u8>, BlobError> {
        let (path, mut bytes) = (self.partial_path(hash), Vec::new());
        let read = File::open(&path).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset))?;
            file.take(CHUNK_BYTES_MAX as u64).read_to_end(&mut bytes)
        });
        match read {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(io_error("read", &path)(error))
            }
            _ => Ok(bytes),
        }
    }

    /// Continues the upload of a blob wherever an earlier one has ended, or starts again if that
    /// one is too long. Returns `None` if the blob is already stored.
    pub fn resume_upload(&self, hash: BlobHash, bytes: u64) -> Result<Option<Upload>, BlobError> {
        match self.upload(hash, bytes, 0) {
            Err(BlobError::Offset { present, .. }) if present <= bytes => {
                self.upload(hash, bytes, present)
            }
            Err(BlobError::Offset { .. }) => {
                let (right, path) = (self.lock_upload(hash)?, self.partial_path(hash));
                File::create(&path).map_err(io_error("empty", &path))?;
                Upload::begin(self.clone(), right, hash, bytes, 0).map(Some)
            }
            begun => begun,
        }
    }
}

impl Upload {
    pub(crate) fn begin(
        store: BlobStore,
        right: UploadGuard,
        hash: BlobHash,
        declared: u64,
        offset: u64,
    ) -> Result<Self, BlobError> {
        let path = store.partial_path(hash);
        let file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .open(&path)
            .map_err(io_error("open", &path))?;
        let found = file.metadata().map_err(io_error("look at", &path))?;
        let present = found.len();
        if offset != present {
            return Err(BlobError::Offset { hash, offset, present });
        }
        // A linked upload is complete, and more bytes would change its source.
        if present > declared || present < declared && found.nlink() > 1 {
            return Err(BlobError::Length { hash, sent: present, declared });
        }
        let mut hasher = OutboardHasher::default();
        let mut chunk = vec![0; CHUNK_BYTES_MAX.min(present as usize)];
        let mut left = present as usize;
        while left > 0 {
            let now = &mut chunk[..left.min(CHUNK_BYTES_MAX)];
            (&file).read_exact(now).map_err(io_error("read", &path))?;
            hasher.update(now);
            left -= now.len();
        }
        Ok(Self { store, file, hasher, hash, declared, present, _guard: right })
    }

    /// Returns the number of bytes that have arrived.
    #[must_use]
    pub fn present(&self) -> u64 {
        self.present
    }

    /// Appends a chunk.
    pub fn append(&mut self, chunk: &[u8]) -> Result<(), BlobError> {
        if chunk.len() > CHUNK_BYTES_MAX {
            return Err(BlobError::Chunk(chunk.len()));
        }
        let sent = self.present + chunk.len() as u64;
        if sent > self.declared {
            return Err(BlobError::Length { hash: self.hash, sent, declared: self.declared });
        }
        let path = self.store.partial_path(self.hash);
        (&self.file).write_all(chunk).map_err(io_error("write", &path))?;
        self.hasher.update(chunk);
        self.present = sent;
        self.store.renew(self.hash);
        Ok(())
    }

    /// Verifies, syncs and publishes the blob. Afterwards, it is complete and durable.
    pub fn finish(self) -> Result<(), BlobError> {
        let Self { store, file, hasher, hash, declared, present, _guard } = self;
        if present < declared {
            return Err(BlobError::Truncated { hash, present, declared });
        }
        let path = store.partial_path(hash);
        let outboard = hasher.finish();
        if outboard.blob() != hash {
            std::fs::remove_file(&path).map_err(io_error("remove", &path))?;
            return Err(BlobError::Mismatch { named: hash, found: outboard.blob() });
        }
        file.sync_all().map_err(io_error("sync", &path))?;
        store.publish(&outboard)
    }
}
