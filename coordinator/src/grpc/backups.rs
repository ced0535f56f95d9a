//! The admin's request for a backup, and the time of the last one.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::{CompleteBackup, LastBackup};
use fleetune_proto::v1::{self, backups_server};
use fleetune_scheduler::state::{Command, State};
use tonic::{Status, Streaming};

use super::Stream;
use super::json_routes::JsonRoutes;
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

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server.unary(routes::RECORD_BACKUP, record).unary(routes::GET_LAST_BACKUP, latest)
}

async fn record(coordinator: Arc<Coordinator>, call: Call<CompleteBackup>) -> Reply<()> {
    let CompleteBackup { cluster, taken_ms } = call.request;
    if cluster != coordinator.cluster {
        return Err(Error::Invalid("the backup is of another fleet".into()));
    }
    let clock = Command::Clock { now_ms: coordinator.clock.now_ms() };
    coordinator.propose_entry(&coordinator.entry(clock).with_backup(taken_ms)).await?;
    Ok(())
}

async fn latest(coordinator: Arc<Coordinator>, _: Call<()>) -> Reply<LastBackup> {
    let taken_ms = coordinator.read_consistent(|it| it.state(State::backup_ms)).await?;
    Ok(taken_ms.map_or(LastBackup::Never, |taken_ms| LastBackup::At { taken_ms }))
}
