//! Upload of a blob.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};

use fleetune_shared::BlobHash;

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
        let present = file.metadata().map_err(io_error("look at", &path))?.len();
        if offset != present {
            return Err(BlobError::Offset { hash, offset, present });
        }
        if present > declared {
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
