//! Blobs in files. Every chunk is verified against the blob's hash before it is returned.
//!
//! ```text
//!   <blob>            content
//!   <blob>.outline    outboard; created from the content if missing or invalid
//! ```

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ScopedJoinHandle};

use fleetune_shared::BlobHash;
use thiserror::Error;

use crate::{CHUNK_BYTES, Outboard, OutboardHasher};

/// Error of reading a stored blob.
#[derive(Debug, Error)]
pub enum StoredError {
    /// The file does not exist.
    #[error("it is not stored here")]
    Missing,
    /// The requested offset is beyond the end.
    #[error("it has {0} bytes")]
    Offset(u64),
    /// The content does not match the hash.
    #[error("its bytes do not match its hash")]
    Damaged,
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl StoredError {
    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| match source.kind() {
            ErrorKind::NotFound => Self::Missing,
            _ => Self::Io { path, source },
        }
    }
}

/// Open file of a blob, with its outboard. It stays readable after the file is removed.
#[derive(Debug)]
pub struct StoredBlob {
    path: PathBuf,
    file: File,
    outboard: Outboard,
}

impl StoredBlob {
    /// Opens a blob. If its outboard is missing or invalid, the whole blob is read to create one.
    ///
    /// # Errors
    /// [`StoredError::Missing`], [`StoredError::Damaged`] if the content has another hash,
    /// [`StoredError::Io`].
    pub fn open(blob: BlobHash, path: &Path) -> Result<Self, StoredError> {
        let file = File::open(path).map_err(StoredError::io(path))?;
        let bytes = file.metadata().map_err(StoredError::io(path))?.len();
        let kept = fs::read(outboard_path(path)).unwrap_or_default();
        let outboard = match Outboard::read(blob, bytes, &kept) {
            Ok(outboard) => outboard,
            Err(_) => outboard_of(&file, bytes).map_err(StoredError::io(path))?,
        };
        if outboard.blob() != blob {
            return Err(StoredError::Damaged);
        }
        if outboard.to_bytes() != kept {
            // If this fails, the next call computes the outboard again.
            let _ = Self::write_outboard(&outboard, path);
        }
        Ok(Self { path: path.to_owned(), file, outboard })
    }

    /// Stores the outboard of the blob at `path` next to it.
    ///
    /// # Errors
    /// I/O errors.
    pub fn write_outboard(outboard: &Outboard, path: &Path) -> io::Result<()> {
        let values = outboard.to_bytes();
        // Concurrent writers write the same bytes. A partial outboard is invalid and created again.
        if values.is_empty() { Ok(()) } else { fs::write(outboard_path(path), values) }
    }

    /// Removes a blob and its outboard.
    ///
    /// # Errors
    /// I/O errors for the blob's file.
    pub fn remove(path: &Path) -> io::Result<()> {
        let _ = fs::remove_file(outboard_path(path));
        fs::remove_file(path)
    }

    /// Verifies all chunks of the blob, with one thread per CPU core. `checked` is called with the
    /// length of each verified chunk.
    ///
    /// # Errors
    /// [`StoredError::Damaged`] if a chunk does not match its hash, [`StoredError::Io`].
    pub fn verify(&self, checked: impl Fn(u64) + Sync) -> Result<(), StoredError> {
        let chunks = self.outboard.chunks();
        let next = AtomicU64::new(0);
        let check = || {
            let mut bytes = Vec::new();
            loop {
                let chunk = next.fetch_add(1, Ordering::Relaxed);
                if chunk >= chunks {
                    return Ok(());
                }
                if let Err(error) = self.read_chunk(chunk, &mut bytes) {
                    // Stops the other threads.
                    next.store(chunks, Ordering::Relaxed);
                    return Err(error);
                }
                checked(bytes.len() as u64);
            }
        };
        let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        thread::scope(|scope| {
            let others: Vec<_> = (1..cores.min(chunks)).map(|_| scope.spawn(check)).collect();
            let join = |other: ScopedJoinHandle<'_, _>| {
                other.join().unwrap_or_else(|panic| resume_unwind(panic))
            };
            others.into_iter().map(join).fold(check(), Result::and)
        })
    }

    /// Reads and verifies one chunk into `bytes`.
    fn read_chunk(&self, chunk: u64, bytes: &mut Vec<u8>) -> Result<(), StoredError> {
        let place = self.outboard.byte_range(chunk..chunk + 1);
        bytes.resize((place.end - place.start) as usize, 0);
        self.file.read_exact_at(bytes, place.start).map_err(|error| match error.kind() {
            // The file was truncated.
            ErrorKind::UnexpectedEof => StoredError::Damaged,
            _ => StoredError::io(&self.path)(error),
        })?;
        if self.outboard.verify_chunk(chunk, bytes) { Ok(()) } else { Err(StoredError::Damaged) }
    }

    /// Moves a blob and its outboard within a file system.
    ///
    /// # Errors
    /// I/O errors for the blob's file.
    pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
        // A missing outboard is created again.
        let _ = fs::rename(outboard_path(from), outboard_path(to));
        fs::rename(from, to)
    }

    /// Returns the outboard.
    #[must_use]
    pub fn outboard(&self) -> &Outboard {
        &self.outboard
    }

    /// Returns the chunks of `length` bytes from `offset` on, or of all bytes from there if
    /// `length` is 0.
    ///
    /// # Errors
    /// [`StoredError::Offset`] if `offset` is beyond the end.
    pub fn chunks(self, offset: u64, length: u64) -> Result<Chunks, StoredError> {
        let bytes = self.outboard.bytes();
        if offset > bytes {
            return Err(StoredError::Offset(bytes));
        }
        let end = if length == 0 { bytes } else { offset.saturating_add(length).min(bytes) };
        Ok(Chunks { stored: self, at: offset, end })
    }
}

/// Iterator over the requested chunks of a stored blob.
#[derive(Debug)]
pub struct Chunks {
    stored: StoredBlob,
    at: u64,
    end: u64,
}

impl Chunks {
    /// Returns the next bytes, at most one chunk, or `None` after the last.
    ///
    /// # Errors
    /// [`StoredError::Damaged`] if a chunk does not match its hash, [`StoredError::Io`].
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, StoredError> {
        if self.at >= self.end {
            return Ok(None);
        }
        let chunk = self.at / CHUNK_BYTES;
        let mut bytes = Vec::new();
        self.stored.read_chunk(chunk, &mut bytes)?;
        let start = chunk * CHUNK_BYTES;
        bytes.truncate((self.end - start).min(bytes.len() as u64) as usize);
        bytes.drain(..(self.at - start) as usize);
        self.at += bytes.len() as u64;
        Ok(Some(bytes))
    }
}

fn outboard_path(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".outline");
    name.into()
}

fn outboard_of(file: &File, bytes: u64) -> io::Result<Outboard> {
    let mut hasher = OutboardHasher::default();
    let mut chunk = vec![0; CHUNK_BYTES.min(bytes) as usize];
    let mut at = 0;
    while at < bytes {
        let now = (bytes - at).min(CHUNK_BYTES) as usize;
        file.read_exact_at(&mut chunk[..now], at)?;
        hasher.update(&chunk[..now]);
        at += now as u64;
    }
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = CHUNK_BYTES as usize;

    fn put(folder: &Path, length: usize) -> (BlobHash, PathBuf, Vec<u8>) {
        let bytes: Vec<u8> = (0..length).map(|i| (i * 31 % 251) as u8).collect();
        let path = folder.join("blob");
        fs::write(&path, &bytes).unwrap();
        (BlobHash(*blake3::hash(&bytes).as_bytes()), path, bytes)
    }

    fn all(blob: BlobHash, path: &Path, offset: u64, length: u64) -> Result<Vec<u8>, StoredError> {
        let mut chunks = StoredBlob::open(blob, path)?.chunks(offset, length)?;
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.next_chunk()? {
            assert!((1..=MIB).contains(&chunk.len()));
            bytes.extend(chunk);
        }
        Ok(bytes)
    }

    #[test]
    fn any_part_of_a_blob_is_given() {
        let folder = tempfile::tempdir().unwrap();
        for length in [0, 1, MIB, MIB + 1, 3 * MIB + 7] {
            let (blob, path, bytes) = put(folder.path(), length);
            let _ = fs::remove_file(outboard_path(&path));
            assert_eq!(all(blob, &path, 0, 0).unwrap(), bytes);
            assert_eq!(outboard_path(&path).exists(), length > MIB, "{length}");
            let part = all(blob, &path, length as u64 / 2, 5).unwrap();
            assert_eq!(part, bytes[length / 2..(length / 2 + 5).min(length)]);
            assert_eq!(all(blob, &path, length as u64, 0).unwrap(), [0; 0]);
            let behind = all(blob, &path, length as u64 + 1, 0).unwrap_err();
            assert!(matches!(behind, StoredError::Offset(bytes) if bytes == length as u64));
        }
        let absent = StoredBlob::open(BlobHash([1; 32]), &folder.path().join("other"));
        assert!(matches!(absent.unwrap_err(), StoredError::Missing));
    }

    #[test]
    fn a_damaged_chunk_is_never_given_and_those_before_it_are() {
        let folder = tempfile::tempdir().unwrap();
        let (blob, path, mut bytes) = put(folder.path(), 3 * MIB);
        all(blob, &path, 0, 0).unwrap();
        bytes[MIB + 3] ^= 1;
        fs::write(&path, &bytes).unwrap();
        let mut chunks = StoredBlob::open(blob, &path).unwrap().chunks(0, 0).unwrap();
        assert_eq!(chunks.next_chunk().unwrap().unwrap(), bytes[..MIB]);
        assert!(matches!(chunks.next_chunk(), Err(StoredError::Damaged)));
        assert_eq!(all(blob, &path, 2 * MIB as u64, 0).unwrap(), bytes[2 * MIB..]);
        // Without an outboard, the whole blob is read first.
        fs::remove_file(outboard_path(&path)).unwrap();
        assert!(matches!(all(blob, &path, 0, 0), Err(StoredError::Damaged)));
        // The file was truncated after it was opened.
        let (blob, path, bytes) = put(folder.path(), 3 * MIB);
        let stored = StoredBlob::open(blob, &path).unwrap();
        fs::write(&path, &bytes[..2 * MIB]).unwrap();
        let mut chunks = stored.chunks(2 * MIB as u64, 0).unwrap();
        assert!(matches!(chunks.next_chunk(), Err(StoredError::Damaged)));
    }

    #[test]
    fn a_flipped_bit_anywhere_is_found() {
        let folder = tempfile::tempdir().unwrap();
        for length in [0, 5, MIB, 9 * MIB + 7] {
            let (blob, path, mut bytes) = put(folder.path(), length);
            let stored = StoredBlob::open(blob, &path).unwrap();
            let checked = AtomicU64::new(0);
            let count = |bytes| _ = checked.fetch_add(bytes, Ordering::Relaxed);
            stored.verify(count).unwrap();
            assert_eq!(checked.into_inner(), length as u64);
            for at in [0, length / 2, length.saturating_sub(1)] {
                let Some(byte) = bytes.get_mut(at) else { continue };
                *byte ^= 1;
                fs::write(&path, &bytes).unwrap();
                assert!(
                    matches!(stored.verify(|_| ()), Err(StoredError::Damaged)),
                    "{length} {at}"
                );
                bytes[at] ^= 1;
            }
        }
    }

    #[test]
    fn bad_outboard_is_rebuilt_and_removal_does_not_interrupt_readers() {
        let folder = tempfile::tempdir().unwrap();
        let (blob, path, bytes) = put(folder.path(), 2 * MIB + 1);
        fs::write(outboard_path(&path), [7; 96]).unwrap();
        let stored = StoredBlob::open(blob, &path).unwrap();
        assert_eq!(fs::read(outboard_path(&path)).unwrap(), stored.outboard().to_bytes());
        let mut chunks = stored.chunks(0, 0).unwrap();
        let mut read = chunks.next_chunk().unwrap().unwrap();
        StoredBlob::remove(&path).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        while let Some(chunk) = chunks.next_chunk().unwrap() {
            read.extend(chunk);
        }
        assert!(read == bytes);
    }
}
