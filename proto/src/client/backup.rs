//! Transfer of a backup.

use tonic::{Status, Streaming};

use super::{Client, ClientError};
use crate::v1::backup_times_client::BackupTimesClient;
use crate::v1::backups_client::BackupsClient;
use crate::v1::{self, backup_part::Part};

/// Parts of a backup, in the order of `backup.proto`.
#[derive(Debug)]
pub struct BackupParts {
    parts: Streaming<v1::BackupPart>,
    address: String,
}

/// A fleet's knowledge of its last complete backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastBackup {
    /// None was recorded since the fleet was founded, upgraded, restored or recovered.
    Never,
    /// It has the state of this time, by the leader's clock.
    At { taken_ms: u64 },
}

impl Client {
    /// Returns the time of the last complete backup. Every role may ask.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn last_backup(&self) -> Result<LastBackup, ClientError> {
        let send = || async {
            BackupTimesClient::new(self.transport()).latest(v1::LatestBackupRequest {}).await
        };
        let taken_ms = self.call_with_retry(send).await?.taken_ms;
        Ok(taken_ms.map_or(LastBackup::Never, |taken_ms| LastBackup::At { taken_ms }))
    }

    /// Tells the fleet that a backup is stored in full.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn record_backup(&self, backup: &v1::CompleteBackup) -> Result<(), ClientError> {
        let send =
            || async { BackupTimesClient::new(self.transport()).record(backup.clone()).await };
        self.call_with_retry(send).await.map(drop)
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
            // A part of a later version.
            Ok(Some(_)) => Status::failed_precondition(
                "the backup has a part that this version cannot store; use the coordinator's version",
            ),
            Ok(None) => Status::unavailable("the backup was interrupted"),
            Err(status) => status,
        };
        Err(ClientError::from_status(&status, &self.address))
    }
}
