//! Errors that end a coordinator, or keep it from starting.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_proto::tls::TlsError;
use thiserror::Error;

/// Error of a coordinator that did not start, or that ended without being asked.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct ServeError(#[from] pub(crate) Fault);

impl ServeError {
    /// Returns whether the coordinator was removed from its fleet, so that a restart cannot help.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        matches!(self.0, Fault::Removed)
    }

    /// Returns whether its history contradicts the leader's, so that an admin must choose one.
    #[must_use]
    pub fn is_fork(&self) -> bool {
        matches!(self.0, Fault::Node(crate::raft::NodeError::Forked { .. }))
    }
}

#[derive(Debug, Error)]
pub(crate) enum Fault {
    #[error("cannot {action} {path}: {source}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("another coordinator runs in {0}; stop it first, or give this one another folder")]
    Taken(PathBuf),
    #[error("cannot listen on {address}: {source}; is another coordinator running there?")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Storage(#[from] crate::raft::storage::StorageError),
    #[error(
        "cannot migrate the database of an earlier release: {0}. The old database is unchanged, and that release still opens it"
    )]
    Migration(#[from] crate::stored::MigrationError),
    #[error(transparent)]
    Node(#[from] crate::raft::NodeError),
    #[error(transparent)]
    Blobs(#[from] fleetune_blobs::BlobError),
    #[error("cannot load the state: {0}")]
    Lead(#[from] crate::raft::ProposeError),
    #[error(transparent)]
    Request(#[from] crate::error::Error),
    #[error(transparent)]
    Hub(#[from] fleetune_hub::HubError),
    #[error(transparent)]
    Backup(#[from] crate::backup::BackupError),
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    #[error("the network service ended: {0}")]
    Network(#[from] tonic::transport::Error),
    #[error("a part of the coordinator panicked")]
    Panicked,
    #[error(
        "a lease of {lease:?} with a heartbeat every {heartbeat:?}: a lease is at least three heartbeats"
    )]
    Lease { lease: Duration, heartbeat: Duration },
    #[error("cannot join {address}: {why}")]
    Join { address: String, why: String },
    /// The settings or the files do not fit the folder's place in its fleet.
    #[error("{}: {why}", folder.display())]
    Folder { folder: PathBuf, why: String },
    #[error(
        "this coordinator was removed from its fleet; to add the machine again, start it with --join and an empty data folder"
    )]
    Removed,
}

impl Fault {
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }

    pub(super) fn folder(folder: &Path, why: impl Into<String>) -> Self {
        Self::Folder { folder: folder.to_owned(), why: why.into() }
    }
}
