//! Outboard of a blob: stored BLAKE3 chunk hashes that verify each chunk independently.
//!
//! BLAKE3 is a hash tree. Every full MiB is a complete subtree, and so is the remainder at the end.
//! The outboard contains the chaining values of these subtrees, 32 bytes for each MiB. It is valid
//! if they merge to the blob's hash. A blob of at most one chunk needs no outboard, because its
//! hash is that of the chunk.
//!
//! The crate `bao-tree` 0.17 does the same for any range and group size, with 30 more crates in the
//! build.

use std::ops::Range;

use blake3::Hasher;
use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use fleetune_spec::BlobHash;
use thiserror::Error;

/// Size of every chunk but the last. It must be a power of two times BLAKE3's own chunk size of
/// 1024 bytes, so that a chunk is a complete subtree.
pub const CHUNK_BYTES: u64 = 1 << 20;

const VALUE_BYTES: usize = size_of::<ChainingValue>();

/// Error for an outboard that does not belong to a blob.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OutboardError {
    /// The outboard has the wrong size.
    #[error("an outboard of {found} bytes, expected {expected}")]
    Length {
        /// Size found.
        found: usize,
        /// Size for a blob of this length.
        expected: u64,
    },
    /// The chunk hashes do not merge to the blob's hash.
    #[error("chunk hashes whose root is {}, expected {}", found.short(), expected.short())]
    Name {
        /// Hash that they merge to.
        found: BlobHash,
        /// Hash of the blob.
        expected: BlobHash,
    },
}

/// Chunk hashes of a blob, verified against the blob's hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outboard {
    blob: BlobHash,
    bytes: u64,
    /// Empty for a blob of one chunk.
    values: Vec<ChainingValue>,
}

impl Outboard {
    /// Reads and verifies the outboard of a blob of `bytes` bytes, as written by
    /// [`Outboard::to_bytes`].
    ///
    /// # Errors
    /// [`OutboardError`] if it does not belong to this blob.
    pub fn read(blob: BlobHash, bytes: u64, values: &[u8]) -> Result<Self, OutboardError> {
        let expected = Self::bytes_of(bytes);
        if values.len() as u64 != expected {
            return Err(OutboardError::Length { found: values.len(), expected });
        }
        let values: Vec<ChainingValue> = values.as_chunks::<VALUE_BYTES>().0.to_vec();
        match root(&values) {
            Some(found) if found != blob => Err(OutboardError::Name { found, expected: blob }),
            _ => Ok(Self { blob, bytes, values }),
        }
    }

    /// Returns the size of the outboard of a blob of `bytes` bytes.
    #[must_use]
    pub fn bytes_of(bytes: u64) -> u64 {
        match bytes.div_ceil(CHUNK_BYTES) {
            0 | 1 => 0,
            chunks => chunks * VALUE_BYTES as u64,
        }
    }

    /// Returns the concatenated chunk hashes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.values.concat()
    }

    /// Returns the blob's hash.
    #[must_use]
    pub fn blob(&self) -> BlobHash {
        self.blob
    }

    /// Returns the blob's length.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of chunks. An empty blob has one empty chunk.
    #[must_use]
    pub fn chunks(&self) -> u64 {
        self.bytes.div_ceil(CHUNK_BYTES).max(1)
    }

    /// Returns the byte range of the given chunks.
    #[must_use]
    pub fn byte_range(&self, chunks: Range<u64>) -> Range<u64> {
        let at = |chunk: u64| (chunk * CHUNK_BYTES).min(self.bytes);
        at(chunks.start)..at(chunks.end)
    }

    /// Returns whether `bytes` are the given chunk of the blob.
    #[must_use]
    pub fn verify_chunk(&self, chunk: u64, bytes: &[u8]) -> bool {
        let place = self.byte_range(chunk..chunk + 1);
        if chunk >= self.chunks() || bytes.len() as u64 != place.end - place.start {
            return false;
        }
        if self.values.is_empty() {
            return self.blob.0 == *blake3::hash(bytes).as_bytes();
        }
        usize::try_from(chunk).is_ok_and(|i| self.values[i] == chunk_hash(chunk, bytes))
    }

    /// Returns the outboard of a blob of `bytes` bytes from the hashes of its chunks; `None` for
    /// fewer than two.
    pub(crate) fn of_chunks(bytes: u64, values: Vec<ChainingValue>) -> Option<Self> {
        Some(Self { blob: root(&values)?, bytes, values })
    }
}

/// Returns the hash of chunk number `chunk` in a blob of several chunks.
pub(crate) fn chunk_hash(chunk: u64, bytes: &[u8]) -> ChainingValue {
    Hasher::new().set_input_offset(chunk * CHUNK_BYTES).update(bytes).finalize_non_root()
}

/// Incremental hasher for a blob's hash and outboard.
#[derive(Debug, Default)]
pub struct OutboardHasher {
    /// Chunk hashes of all previous chunks.
    values: Vec<ChainingValue>,
    chunk: Hasher,
}

impl OutboardHasher {
    /// Adds the next bytes.
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.chunk.count() == CHUNK_BYTES {
                self.values.push(self.chunk.finalize_non_root());
                self.chunk = Hasher::new();
                self.chunk.set_input_offset(self.values.len() as u64 * CHUNK_BYTES);
            }
            let space = (CHUNK_BYTES - self.chunk.count()) as usize;
            let (now, rest) = bytes.split_at(space.min(bytes.len()));
            self.chunk.update(now);
            bytes = rest;
        }
    }

    /// Returns the outboard of all added bytes.
    #[must_use]
    pub fn finish(mut self) -> Outboard {
        let bytes = self.values.len() as u64 * CHUNK_BYTES + self.chunk.count();
        if !self.values.is_empty() {
            self.values.push(self.chunk.finalize_non_root());
        }
        let only = || BlobHash(*self.chunk.finalize().as_bytes());
        let blob = root(&self.values).unwrap_or_else(only);
        Outboard { blob, bytes, values: self.values }
    }
}

/// Merges chunk hashes to the blob's hash; `None` if there are none.
fn root(values: &[ChainingValue]) -> Option<BlobHash> {
    let (left, right) = halves(values)?;
    let root = merge_subtrees_root(&merge(left), &merge(right), Mode::Hash);
    Some(BlobHash(*root.as_bytes()))
}

fn merge(values: &[ChainingValue]) -> ChainingValue {
    match halves(values) {
        Some((left, right)) => merge_subtrees_non_root(&merge(left), &merge(right), Mode::Hash),
        None => values[0],
    }
}

/// Splits more than one chunk hash as BLAKE3 does: the left part is the largest power of two that
/// leaves at least one for the right part.
fn halves(values: &[ChainingValue]) -> Option<(&[ChainingValue], &[ChainingValue])> {
    let left = values.len().checked_sub(1)?.checked_ilog2()?;
    Some(values.split_at(1 << left))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = CHUNK_BYTES as usize;

    fn bytes(length: usize) -> Vec<u8> {
        (0..length).map(|i| (i % 251) as u8 ^ (i >> 16) as u8).collect()
    }

    fn outboard(bytes: &[u8], chunk: usize) -> Outboard {
        let mut hasher = OutboardHasher::default();
        bytes.chunks(chunk).for_each(|chunk| hasher.update(chunk));
        hasher.finish()
    }

    #[test]
    #[ignore = "slow"]
    fn outboard_root_equals_blob_hash_for_all_sizes() {
        let sizes = [0, 1, 1023, MIB - 1, MIB, MIB + 1, 2 * MIB, 2 * MIB + 1, 3 * MIB];
        let more = [4 * MIB, 5 * MIB + 77, 7 * MIB, 8 * MIB + 1, 11 * MIB - 5];
        for size in sizes.into_iter().chain(more) {
            let bytes = bytes(size);
            let name = BlobHash(*blake3::hash(&bytes).as_bytes());
            let made = outboard(&bytes, 700_001);
            assert_eq!((made.blob(), made.bytes()), (name, size as u64), "{size}");
            assert_eq!(outboard(&bytes, 2 * MIB + 3), made, "in whatever pieces");
            let travelled = made.to_bytes();
            assert_eq!(travelled.len() as u64, Outboard::bytes_of(size as u64));
            let read = Outboard::read(name, size as u64, &travelled).unwrap();
            assert_eq!(read, made);
            for chunk in 0..read.chunks() {
                let place = read.byte_range(chunk..chunk + 1);
                let chunk_bytes = &bytes[place.start as usize..place.end as usize];
                assert!(read.verify_chunk(chunk, chunk_bytes), "{size}: chunk {chunk}");
                assert!(
                    chunk == 0 || !read.verify_chunk(chunk - 1, chunk_bytes),
                    "{size}: chunk {chunk}"
                );
            }
            assert_eq!(read.byte_range(0..read.chunks()), 0..size as u64);
        }
    }

    #[test]
    fn a_flipped_bit_is_seen_in_its_chunk_and_in_no_other() {
        let mut bytes = bytes(3 * MIB + 9);
        let whole = outboard(&bytes, MIB);
        bytes[2 * MIB + 5] ^= 1;
        let valid: Vec<bool> =
            (0..4).zip(bytes.chunks(MIB)).map(|(i, b)| whole.verify_chunk(i, b)).collect();
        assert_eq!(valid, [true, true, false, true]);
        assert!(!whole.verify_chunk(3, &bytes[3 * MIB..3 * MIB + 8]), "too short");
        assert!(!whole.verify_chunk(4, &[]), "behind the end");
        let small = outboard(b"small", 5);
        assert!(
            small.verify_chunk(0, b"small")
                && !small.verify_chunk(0, b"smell")
                && !small.verify_chunk(0, b"")
        );
    }

    #[test]
    fn an_outboard_that_is_not_the_blobs_is_refused() {
        let outboard = outboard(&bytes(5 * MIB + 1), MIB);
        let (name, values) = (outboard.blob(), outboard.to_bytes());
        let read = |size: u64, values: &[u8]| Outboard::read(name, size, values).unwrap_err();
        let mut other = values.clone();
        other[100] ^= 1;
        assert!(matches!(read(outboard.bytes(), &other), OutboardError::Name { .. }));
        let length = OutboardError::Length { found: 160, expected: 192 };
        assert_eq!(read(outboard.bytes(), &values[..160]), length);
        assert!(matches!(read(3 * MIB as u64, &values), OutboardError::Length { .. }));
        assert!(matches!(read(0, &values), OutboardError::Length { .. }));
        // The number of values is the same, but the last chunk has another length, so no bytes can
        // match.
        let longer = Outboard::read(name, outboard.bytes() + 1, &values).unwrap();
        assert!(!longer.verify_chunk(5, &bytes(5 * MIB + 2)[5 * MIB..]));
    }
}
