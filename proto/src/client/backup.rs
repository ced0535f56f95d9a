//! Transfer of a backup.

use tonic::{Status, Streaming};

use super::{Client, ClientError};
use crate::routes;
use crate::routes::messages::{CompleteBackup, LastBackup};
use crate::v1::backups_client::BackupsClient;
use crate::v1::{self, backup_part::Part};

/// Parts of a backup, in the order of `backup.proto`.
#[derive(Debug)]
pub struct BackupParts {
    parts: Streaming<v1::BackupPart>,
    address: String,
}

impl Client {
    /// Returns the time of the last complete backup. Every role may ask.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn last_backup(&self) -> Result<LastBackup, ClientError> {
        self.ask(routes::GET_LAST_BACKUP, &()).await
    }

    /// Tells the fleet that a backup is stored in full.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn record_backup(&self, backup: &CompleteBackup) -> Result<(), ClientError> {
        self.ask(routes::RECORD_BACKUP, backup).await
    }

    /// Begins a backup for a folder that has these holdings.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`](super::ErrorCode::Invalid) if they are of another history, and any
    /// other [`ClientError`].
    pub async fn backup(
        &self,
        holdings: &[v1::BackupHoldings],
    ) -> Result<BackupParts, ClientError> {
        let send = || async {
            BackupsClient::new(self.transport()).take(tokio_stream::iter(holdings.to_vec())).await
        };
        Ok(BackupParts { parts: self.call_with_retry(send).await?, address: self.address().into() })
    }
}

impl BackupParts {
    /// Returns the next part. [`Part::End`] is the last.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`](super::ErrorCode::Unavailable) if the leader has changed or the
    /// connection has ended, and any other [`ClientError`].
    pub async fn next(&mut self) -> Result<Part, ClientError> {
        let status = match self.parts.message().await {
            Ok(Some(v1::BackupPart { part: Some(part) })) => return Ok(part),
            Ok(Some(_)) => Status::internal("a part of the backup is empty"),
            Ok(None) => Status::unavailable("the backup was interrupted"),
            Err(status) => status,
        };
        Err(ClientError::from_status(&status, &self.address))
    }
}
