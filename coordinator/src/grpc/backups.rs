//! The admin's request for a backup.

use std::sync::Arc;

use fleetune_proto::v1::{self, backups_server};
use tonic::{Request, Response, Status, Streaming};

use super::Stream;
use crate::backup::{Holdings, send_backup};
use crate::coordinator::Coordinator;
use crate::requests::Caller;

pub(super) struct Backups(pub(super) Arc<Coordinator>);

#[tonic::async_trait]
impl backups_server::Backups for Backups {
    type TakeStream = Stream<v1::BackupPart>;

    async fn take(
        &self,
        request: Request<Streaming<v1::BackupHoldings>>,
    ) -> Result<Response<Self::TakeStream>, Status> {
        let (caller, mut messages) = Caller::of(request)?;
        // The route is a read, so that it ends with its permission. An action gets it audited.
        caller.set_sender(caller.to_string(), Some("back up"));
        let mut holdings = Holdings::default();
        while let Some(message) = messages.message().await? {
            holdings.add(message, &self.0.cluster)?;
        }
        Ok(Response::new(Stream::new(send_backup(Arc::clone(&self.0), holdings).await?)))
    }
}
