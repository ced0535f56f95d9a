//! Requests of other members. The gate has identified their sender before a byte is parsed.

use std::sync::Arc;

use fleetune_proto::protocol::set_own_version;
use fleetune_proto::v1::{self, peers_server};
use tokio::sync::{Mutex, mpsc};
use tonic::{Response, Status, Streaming};

use super::Stream;
use super::service::{Call, Reply, service};
use crate::cluster::{self, REPORT_EVERY};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::peers::SENDER_ADDRESS;
use crate::tasks::spawn;

pub(super) struct Peers {
    coordinator: Arc<Coordinator>,
    /// Held while a snapshot arrives.
    snapshot: Mutex<()>,
}

impl Peers {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator, snapshot: Mutex::default() }
    }
}

/// Delivers the messages of the member `from`, and sends it reports, until either side ends.
async fn serve_link(
    coordinator: &Coordinator,
    from: u64,
    mut messages: Streaming<v1::RaftMessage>,
    reports: &mpsc::Sender<Result<v1::MemberReport, Status>>,
) -> Result<(), Status> {
    let deliver = async {
        while let Some(message) = messages.message().await? {
            let delivered = coordinator.node.deliver(from, &message.encoded);
            delivered.map_err(|error| Error::Invalid(format!("a raft message: {error}")))?;
        }
        Ok(())
    };
    let report = async {
        while reports.send(Ok(cluster::own_report(coordinator))).await.is_ok() {
            tokio::time::sleep(REPORT_EVERY).await;
            if coordinator.node.status().members.was_removed(from) {
                return Err(Error::Removed.into());
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = deliver => ended,
        ended = report => ended,
        () = coordinator.stopping.cancelled() => Err(Status::unavailable("it has stopped")),
    }
}

service!(peers_server::Peers for Peers {
    link(Streaming<v1::RaftMessage>) -> Stream<v1::MemberReport> as LinkStream;
    snapshot_offset(v1::SnapshotHeader) -> v1::SnapshotOffsetReply;
    put_snapshot(Streaming<v1::SnapshotPart>) -> v1::MemberReply;
    announce(v1::Announcement) -> v1::MemberReply;
});

impl Peers {
    async fn link(
        &self,
        call: Call<Streaming<v1::RaftMessage>>,
    ) -> Reply<Response<Stream<v1::MemberReport>>> {
        let address = call.metadata.get(SENDER_ADDRESS);
        let messages = call.request;
        let from = call.caller.member()?;
        let coordinator = Arc::clone(&self.coordinator);
        if let Some(address) = address.and_then(|address| address.to_str().ok()) {
            coordinator.peers.hear(from, address);
        }
        let (reports, receiver) = mpsc::channel(2);
        spawn(async move {
            if let Err(status) = serve_link(&coordinator, from, messages, &reports).await {
                // The member may have stopped reading.
                let _ = reports.try_send(Err(status));
            }
        });
        let mut response = Response::new(Stream::new(receiver));
        set_own_version(response.metadata_mut().as_mut());
        if let Some(rules) = self.coordinator.rules_of(self.coordinator.node.id()) {
            rules.write(response.metadata_mut());
        }
        Ok(response)
    }

    async fn snapshot_offset(
        &self,
        call: Call<v1::SnapshotHeader>,
    ) -> Result<v1::SnapshotOffsetReply, Status> {
        let _turn = self.snapshot.try_lock().map_err(|_| Error::Busy)?;
        let offset = cluster::snapshot_offset(&self.coordinator, &call.request)?;
        Ok(v1::SnapshotOffsetReply { offset })
    }

    async fn put_snapshot(
        &self,
        call: Call<Streaming<v1::SnapshotPart>>,
    ) -> Result<v1::MemberReply, Status> {
        let _turn = self.snapshot.try_lock().map_err(|_| Error::Busy)?;
        cluster::receive_snapshot(&self.coordinator, call.caller.member()?, call.request).await?;
        Ok(v1::MemberReply {})
    }

    async fn announce(&self, call: Call<v1::Announcement>) -> Reply<v1::MemberReply> {
        let v1::Announcement { profile, admin_token_hash } = call.request;
        let admin = (!admin_token_hash.is_empty()).then(|| admin_token_hash.try_into());
        let admin = admin.transpose().map_err(|_| Error::Invalid("a hash has 32 bytes".into()))?;
        let profile = cluster::profile_of(profile);
        cluster::accept_announcement(&self.coordinator, call.caller.member()?, profile, admin)
            .await?;
        Ok(v1::MemberReply {})
    }
}
