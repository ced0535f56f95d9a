//! Verification of all stored blobs, one chunk at a time.

use fleetune_spec::BlobHash;

use super::BlobStore;
use crate::{BlobError, Chunks};

/// Pass over the blobs that were stored when it began, in the order of their hashes.
#[derive(Debug)]
pub struct Scrub {
    store: BlobStore,
    /// Remaining blobs with their sizes. The last is the current one.
    left: Vec<(BlobHash, u64)>,
    /// Verified bytes of the current blob.
    offset: u64,
    chunks: Option<Chunks>,
}

impl BlobStore {
    /// Begins a pass, or continues one at its [`Scrub::position`].
    pub fn scrub(&self, from: Option<(BlobHash, u64)>) -> Result<Scrub, BlobError> {
        let mut left = Vec::new();
        for (hash, _) in self.complete_blobs()? {
            if from.is_none_or(|(first, _)| hash >= first) {
                left.extend(self.size(hash)?.map(|bytes| (hash, bytes)));
            }
        }
        left.sort_unstable_by(|a, b| b.cmp(a));
        let offset = match (from, left.last()) {
            (Some((first, offset)), Some(&(hash, bytes))) if first == hash && offset < bytes => {
                offset
            }
            _ => 0,
        };
        Ok(Scrub { store: self.clone(), left, offset, chunks: None })
    }
}

impl Scrub {
    /// Returns the blob and the offset of the next chunk; `None` at the end.
    #[must_use]
    pub fn position(&self) -> Option<(BlobHash, u64)> {
        self.left.last().map(|(hash, _)| (*hash, self.offset))
    }

    /// Returns the number of blobs that are not verified yet, and their remaining bytes.
    #[must_use]
    pub fn remaining(&self) -> (u64, u64) {
        let bytes: u64 = self.left.iter().map(|(_, bytes)| bytes).sum();
        (self.left.len() as u64, bytes.saturating_sub(self.offset))
    }

    fn verify_chunk(&mut self, hash: BlobHash) -> Result<u64, BlobError> {
        let unreadable = |error| self.store.read_error(hash, error);
        let chunks = match &mut self.chunks {
            Some(chunks) => chunks,
            closed => {
                let stored = self.store.open_complete(hash)?;
                // A file that has lost all its bytes has no chunk to read.
                if stored.outboard().bytes() == 0 {
                    stored.verify(|_| {}).map_err(unreadable)?;
                }
                closed.insert(stored.chunks(self.offset, 0).map_err(unreadable)?)
            }
        };
        Ok(chunks.next_chunk().map_err(unreadable)?.map_or(0, |chunk| chunk.len() as u64))
    }
}

/// Verifies the next chunk, and yields its blob and its length. After an error, the pass continues
/// with the next blob. A blob is in the quarantine after [`BlobError::Damaged`].
impl Iterator for Scrub {
    type Item = (BlobHash, Result<u64, BlobError>);

    fn next(&mut self) -> Option<Self::Item> {
        let &(hash, bytes) = self.left.last()?;
        let verified = match self.verify_chunk(hash) {
            // A sweep has removed it.
            Err(BlobError::Missing(_)) => Ok(0),
            verified => verified,
        };
        match verified {
            Ok(length) if length > 0 && self.offset + length < bytes => self.offset += length,
            _ => {
                self.left.pop();
                (self.offset, self.chunks) = (0, None);
            }
        }
        Some((hash, verified))
    }
}
