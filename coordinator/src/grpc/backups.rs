//! The admin's request for a backup, and the time of the last one.

use std::sync::Arc;

use fleetune_proto::v1::{self, backup_times_server, backups_server};
use fleetune_scheduler::state::{Command, State};
use tonic::{Status, Streaming};

use super::Stream;
use super::service::{Call, Reply, service};
use crate::backup::{Holdings, send_backup};
use crate::coordinator::Coordinator;
use crate::error::Error;

pub(super) struct Backups(pub(super) Arc<Coordinator>);

service!(backups_server::Backups for Backups {
    take(Streaming<v1::BackupHoldings>) -> Stream<v1::BackupPart> as TakeStream;
});

impl Backups {
    async fn take(
        &self,
        call: Call<Streaming<v1::BackupHoldings>>,
    ) -> Result<Stream<v1::BackupPart>, Status> {
        let mut messages = call.request;
        // The route is a read, so that it ends with its permission. An action gets it audited.
        call.caller.set_sender(call.caller.to_string(), Some("back up"));
        let mut holdings = Holdings::default();
        while let Some(message) = messages.message().await? {
            holdings.add(message, &self.0.cluster)?;
        }
        Ok(Stream::new(send_backup(Arc::clone(&self.0), holdings).await?))
    }
}

service!(backup_times_server::BackupTimes for Backups {
    record(v1::CompleteBackup) -> v1::BackupTime;
    latest(v1::LatestBackupRequest) -> v1::BackupTime;
});

impl Backups {
    async fn record(&self, call: Call<v1::CompleteBackup>) -> Reply<v1::BackupTime> {
        let v1::CompleteBackup { cluster, taken_ms } = call.request;
        if cluster != self.0.cluster {
            return Err(Error::Invalid("the backup is of another fleet".into()));
        }
        let clock = Command::Clock { now_ms: self.0.clock.now_ms() };
        self.0.propose_entry(&self.0.entry(clock).with_backup(taken_ms)).await?;
        Ok(time(&self.0))
    }

    async fn latest(&self, _: Call<v1::LatestBackupRequest>) -> Reply<v1::BackupTime> {
        self.0.read_consistent(time).await
    }
}

fn time(coordinator: &Coordinator) -> v1::BackupTime {
    let taken_ms = coordinator.state(State::backup_ms);
    v1::BackupTime { taken_ms }
}
