//! Requests to another member. They end when its link does.

use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::blob::read_hash;
use fleetune_proto::v1::{self, replication_client::ReplicationClient};
use fleetune_shared::BlobHash;
use tonic::{Response, Status};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::peers::{Link, PeerChannel};

/// For two merged copies of the largest file of lines.
pub(crate) const MESSAGE_BYTES_MAX: usize = 160 << 20;

/// Time for a request that only reads a few records.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Member that answers.
#[derive(Clone)]
pub(super) struct Member(Arc<Link>);

impl Member {
    pub(super) fn client(&self) -> ReplicationClient<PeerChannel> {
        ReplicationClient::new(self.0.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Waits for the reply to a request of [`Self::client`].
    pub(super) async fn reply<T>(
        &self,
        within: Duration,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        self.wait(within, request).await.map(Response::into_inner)
    }

    /// Waits for something that the member sends.
    pub(super) async fn wait<T>(
        &self,
        within: Duration,
        sent: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        match self.0.lost.run_until_cancelled(tokio::time::timeout(within, sent)).await {
            Some(Ok(sent)) => sent,
            Some(Err(_)) => Err(Status::unavailable(format!("no answer within {within:?}"))),
            None => Err(unreachable()),
        }
    }
}

fn unreachable() -> Status {
    Status::unavailable("it is unreachable")
}

impl Coordinator {
    /// Returns the ids of all other members, also of those that the own log does not have yet.
    pub(super) fn others(&self) -> Vec<u64> {
        self.peers.addresses(&self.node.status().members).into_keys().collect()
    }

    pub(super) fn member(&self, id: u64) -> Result<Member, Status> {
        if self.node.status().forked.contains(&id) {
            return Err(Status::unavailable("it has another history"));
        }
        self.peers.link(id).map(Member).ok_or_else(unreachable)
    }
}

pub(crate) fn blob_list(blobs: &[BlobHash]) -> v1::BlobList {
    v1::BlobList { hashes: blobs.iter().map(|blob| blob.0.to_vec()).collect() }
}

pub(crate) fn read_hashes(list: &v1::BlobList) -> Result<Vec<BlobHash>, Error> {
    list.hashes.iter().map(|hash| read_hash(hash).map_err(Error::Invalid)).collect()
}

pub(super) fn sized_blob((blob, bytes): (BlobHash, u64)) -> v1::SizedBlob {
    v1::SizedBlob { hash: blob.0.to_vec(), bytes }
}
