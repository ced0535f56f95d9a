//! Blobs: bytes in files that are named by their BLAKE3 hash.
//!
//! ```text
//!   blobs/ab/<hash>            complete; every chunk is verified when it is read
//!   blobs/ab/<hash>.outline    outboard: one hash per MiB, from which the blob's hash follows
//! ```
//!
//! [`Outboard`] computes and verifies the hashes of chunks, [`StoredBlob`] is a blob's file with its
//! outboard, and [`BlobFolder`] the folder of many. The coordinator keeps uploads in a [`BlobStore`]
//! until a job refers to them. Agents remove the least recently used blobs ([`blobs_to_evict`]).
//!
//! File names are hashes, so a client never chooses a path.

mod atomic_file;
mod error;
mod eviction;
mod folder;
mod outboard;
pub mod private_folder;
mod retention;
pub mod store;
mod stored;
#[cfg(test)]
mod tests;

pub use atomic_file::AtomicFile;
pub use error::BlobError;
pub use eviction::{CachedBlob, abandoned, blobs_to_evict, cached, touch};
pub use folder::BlobFolder;
pub use outboard::{CHUNK_BYTES, Outboard, OutboardError, OutboardHasher};
pub use private_folder::create_private;
pub use store::{BlobStore, Presence, Scrub, Upload};
pub use stored::{Chunks, StoredBlob, StoredError, outboard_of};

/// Maximum size of a chunk of an upload.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Maximum length of an upload's id.
const UPLOAD_ID_BYTES_MAX: usize = 128;
