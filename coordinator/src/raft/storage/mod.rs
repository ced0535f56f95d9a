//! Persistent data of a node: its identity, votes, log and last snapshot.
//!
//! ```text
//!   log        raft's storage interface, with all entries in memory as well
//!    │
//!   record     a value of any size as numbered, checksummed chunks
//!    │
//!   KeyValue   ordered bytes, written in atomic, durable batches
//!    └ database  sled with workarounds: watermark, reserve file, fdatasync
//!
//!   snapshots  the states that the log begins with, as files
//!   format     the protocol number, in a file that is read before all others
//! ```

mod database;
mod format;
mod log;
mod record;
mod reserve;
mod snapshots;
mod watermark;

use std::io;
use std::path::{Path, PathBuf};

use fleetune_shared::ByteSize;
use fleetune_shared::protocol::PROTOCOL;
use thiserror::Error;

use super::machine::Machine;
use super::members::Members;
pub(crate) use database::Database;
pub(crate) use format::check_format;
pub(crate) use log::{Identity, Log, StoredSnapshot};
pub(crate) use reserve::{Disk, DiskSpace};
pub(crate) use snapshots::{SnapshotFile, SnapshotFolder};

/// Name of the database in a coordinator's data folder.
pub(crate) const DATABASE: &str = "raft";

/// Creates a log in an empty database. It begins with a snapshot of `state` at this index and term,
/// so that members that join later also begin with one.
pub(crate) fn create_log(
    empty: Database,
    (identity, members): (Identity, Members),
    (index, term): (u64, u64),
    state: &impl Machine,
) -> Result<Log<Database>, StorageError> {
    let bytes = SnapshotFolder::open(empty.folder())?.write(index, |file| state.write(file))?;
    Log::create(empty, identity, StoredSnapshot { index, term, bytes, members })
}

/// Errors of the store. After any error of a write except [`StorageError::Full`], the process must
/// end, because data that raft considers durable may not be.
#[derive(Debug, Error)]
pub(crate) enum StorageError {
    /// An error of the file system.
    #[error("cannot {action} {path}: {source}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// An error of sled.
    #[error("the database at {path} refused: {source}")]
    Database { path: PathBuf, source: sled::Error },
    /// The stored data is not what was written.
    #[error(
        "the database at {path} is damaged: {what}; nothing was changed. Move the folder aside \
         (mv {path} {path}.damaged). If the fleet has other coordinators, start with --join, which loses \
         nothing. If not, put a copy of it back if you have one, and start again. Finished \
         jobs and their results are found again without it; jobs that wait or run are lost with it"
    )]
    Damaged {
        /// Folder to move aside.
        path: PathBuf,
        /// Description of the damage.
        what: String,
    },
    /// A newer version of Fleetune wrote the data.
    #[error(
        "the database at {path} has format {format}, expected at most {}: a newer version of \
         Fleetune wrote it. Nothing was changed. Start that version, or restore a backup from \
         before its upgrade",
        PROTOCOL
    )]
    NewerFormat { path: PathBuf, format: u32 },
    /// The disk is too full for the batch. No data is lost, and the same batch can be written
    /// later.
    #[error("the disk under {path} is full, only {bytes_free} are left: free some space")]
    Full { path: PathBuf, bytes_free: ByteSize },
    /// Another process has opened the database.
    #[error("the database at {path} is open in another process; stop that one first")]
    Locked { path: PathBuf },
}

impl StorageError {
    /// Returns whether the disk was full.
    fn is_full(&self) -> bool {
        let (Self::Io { source, .. } | Self::Database { source: sled::Error::Io(source), .. }) =
            self
        else {
            return false;
        };
        matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

/// One change in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
}

/// A key and its value.
pub(crate) type Pair = (Vec<u8>, Vec<u8>);

/// Ordered key-value store. A batch is atomic, and durable when `write` returns.
pub(crate) trait KeyValue: Send + 'static {
    /// Returns all pairs whose key starts with `prefix`, in order.
    fn scan(&self, prefix: &[u8]) -> Result<Vec<Pair>, StorageError>;

    /// Writes a batch. After [`StorageError::Full`], the next batch must begin with the same
    /// writes.
    fn write(&mut self, batch: &[Write]) -> Result<(), StorageError>;

    /// Returns the folder that errors name.
    fn folder(&self) -> &Path;

    /// Returns an error for invalid stored data.
    fn damaged(&self, what: String) -> StorageError {
        StorageError::Damaged { path: self.folder().to_owned(), what }
    }
}

/// Maximum size of a value. sled stores longer ones in files that it never syncs.
pub(crate) const VALUE_BYTES_MAX: usize = 4096;
