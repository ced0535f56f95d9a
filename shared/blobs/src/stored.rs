//! Blobs in files. Every chunk is verified against the blob's hash before it is returned.
//!
//! ```text
//!   <blob>            content
//!   <blob>.outline    outboard; created from the content if missing or invalid
//! ```

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use fleetune_spec::BlobHash;
use thiserror::Error;

use crate::outboard::chunk_hash;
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
            Err(_) => outboard_of(&file, bytes, |_| {}).map_err(StoredError::io(path))?,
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
        let check = |chunk, bytes: &mut Vec<u8>| {
            self.read_chunk(chunk, bytes).map(|()| checked(bytes.len() as u64))
        };
        map_chunks(self.outboard.chunks(), check).map(drop)
    }

    /// Reads and verifies one chunk into `bytes`.
    fn read_chunk(&self, chunk: u64, bytes: &mut Vec<u8>) -> Result<(), StoredError> {
        let place = self.outboard.byte_range(chunk..chunk + 1);
        bytes.resize((place.end - place.start) as usize, 0);
        self.file.read_exact_at(bytes, place.start).map_err(|error| match error.kind() {
            // The file was truncated.
            ErrorKind::UnexpectedEof => self.damage(),
            _ => StoredError::io(&self.path)(error),
        })?;
        if self.outboard.verify_chunk(chunk, bytes) { Ok(()) } else { Err(self.damage()) }
    }

    /// Returns the error for a bad chunk. A file that has replaced the open one is not damaged.
    fn damage(&self) -> StoredError {
        match (self.file.metadata(), fs::metadata(&self.path)) {
            (Ok(open), Ok(named)) if open.ino() != named.ino() => StoredError::Missing,
            _ => StoredError::Damaged,
        }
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

/// Hashes the first `bytes` bytes of a file with one thread per CPU core. `hashed` is called with
/// the length of each hashed chunk.
///
/// # Errors
/// I/O errors, also if the file is shorter.
pub fn outboard_of(file: &File, bytes: u64, hashed: impl Fn(u64) + Sync) -> io::Result<Outboard> {
    let read = |chunk: u64, buffer: &mut Vec<u8>| {
        let start = chunk * CHUNK_BYTES;
        buffer.resize((bytes - start).min(CHUNK_BYTES) as usize, 0);
        file.read_exact_at(buffer, start)
    };
    if bytes <= CHUNK_BYTES {
        let (mut hasher, mut buffer) = (OutboardHasher::default(), Vec::new());
        read(0, &mut buffer)?;
        hasher.update(&buffer);
        return Ok(hasher.finish());
    }
    let values = map_chunks(bytes.div_ceil(CHUNK_BYTES), |chunk, buffer| {
        read(chunk, buffer)?;
        hashed(buffer.len() as u64);
        io::Result::Ok(chunk_hash(chunk, buffer))
    })?;
    Outboard::of_chunks(bytes, values).ok_or_else(|| io::Error::other("a file without chunks"))
}

/// Calls `each` with the number of every chunk and a buffer, on one thread per CPU core. Returns
/// the results in order, or the first error.
fn map_chunks<T: Send, E: Send>(
    chunks: u64,
    each: impl Fn(u64, &mut Vec<u8>) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    let next = AtomicU64::new(0);
    let work = || {
        let (mut buffer, mut done) = (Vec::new(), Vec::new());
        loop {
            let chunk = next.fetch_add(1, Ordering::Relaxed);
            if chunk >= chunks {
                return Ok(done);
            }
            // An error stops the other threads.
            let stop = |_: &E| next.store(chunks, Ordering::Relaxed);
            done.push((chunk, each(chunk, &mut buffer).inspect_err(stop)?));
        }
    };
    let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let mut done = thread::scope(|scope| {
        let others: Vec<_> = (1..cores.min(chunks)).map(|_| scope.spawn(work)).collect();
        let mut done = work()?;
        for other in others {
            done.extend(other.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(done)
    })?;
    done.sort_unstable_by_key(|(chunk, _)| *chunk);
    Ok(done.into_iter().map(|(_, result)| result).collect())
}
