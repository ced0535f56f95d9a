//! Errors of the blob store.

use std::io;
use std::path::{Path, PathBuf};

use fleetune_spec::BlobHash;
use thiserror::Error;

use crate::{CHUNK_BYTES_MAX, UPLOAD_ID_BYTES_MAX};

/// Errors when storing or reading a blob.
#[derive(Debug, Error)]
pub enum BlobError {
    /// The blob is not stored, or incomplete.
    #[error("blob {} is not stored here", .0.short())]
    Missing(BlobHash),
    /// The upload does not continue at the end of the partial file.
    #[error("blob {}: offset {offset} given, but {present} bytes are here: continue at {present}", .hash.short())]
    Offset { hash: BlobHash, offset: u64, present: u64 },
    /// The requested offset is after the end of the blob.
    #[error("blob {} has {bytes} bytes, ask for an offset within them", .hash.short())]
    End { hash: BlobHash, bytes: u64 },
    /// Another request is uploading the blob.
    #[error("blob {} is being uploaded by another request, query its offset and continue", .0.short())]
    Contended(BlobHash),
    /// The number of bytes sent is not the declared one.
    #[error("blob {}: {sent} bytes sent where {declared} were declared", .hash.short())]
    Length { hash: BlobHash, sent: u64, declared: u64 },
    /// The upload was interrupted. The received bytes are kept.
    #[error("blob {}: the upload ended at {present} of {declared} bytes; continue at {present}", .hash.short())]
    Truncated { hash: BlobHash, present: u64, declared: u64 },
    /// A chunk is larger than [`CHUNK_BYTES_MAX`].
    #[error("a chunk of {0} bytes, expected at most {CHUNK_BYTES_MAX}")]
    Chunk(usize),
    /// The content does not match the blob's hash.
    #[error("blob {}: the sent content has hash {}; it was discarded, send it again", .named.short(), .found.short())]
    Mismatch { named: BlobHash, found: BlobHash },
    /// The stored file does not match its hash any more.
    #[error("blob {} was damaged on the coordinator's disk and is quarantined; upload it again", .0.short())]
    Damaged(BlobHash),
    /// The id of the upload is too long.
    #[error("an upload id of {0} bytes, expected at most {UPLOAD_ID_BYTES_MAX}")]
    UploadId(usize),
    /// An error of the file system.
    #[error("cannot {action} {path}: {source}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

pub(crate) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BlobError {
    let path = path.to_owned();
    move |source| BlobError::Io { action, path, source }
}
