//! Errors of making and restoring a backup.

use std::io;
use std::path::{Path, PathBuf};

use fleetune_proto::ClientError;
use thiserror::Error;

/// Error of a backup or a restore. An earlier backup in the folder is unchanged.
#[derive(Debug, Error)]
pub enum BackupError {
    /// A local file operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The fleet refused the request, or did not answer.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The folder does not suit the command.
    #[error("{}: {why}", folder.display())]
    Refused { folder: PathBuf, why: String },
    /// Stored or received bytes are not the expected ones.
    #[error("{0}")]
    Damaged(String),
    /// The database of the new coordinator cannot be created.
    #[error("{0}")]
    Database(String),
}

impl BackupError {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }

    pub(crate) fn refused(folder: &Path, why: impl Into<String>) -> Self {
        Self::Refused { folder: folder.to_owned(), why: why.into() }
    }
}
