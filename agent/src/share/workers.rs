//! Service through which other agents reach the workers of this process.

use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::Client;
use fleetune_proto::v1::Packet;
use fleetune_proto::v1::workers_server::Workers;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status, Streaming};

use super::peer::Peer;
use crate::peers::{Packets, Switch};

/// Time in which a link must name its ends. A silent one would keep the server from restarting.
const OPENING_WITHIN: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct WorkerServer {
    pub(super) switch: Arc<Switch>,
    pub(super) coordinator: Client,
    /// Changes when the server restarts, which waits for the end of all links. Their trainers open new ones.
    pub(super) restarts: tokio::sync::watch::Sender<()>,
}

#[tonic::async_trait]
impl Workers for WorkerServer {
    type LinkStream = Packets;

    async fn link(&self, request: Request<Streaming<Packet>>) -> Result<Response<Packets>, Status> {
        let restart = WatchStream::from_changes(self.restarts.subscribe());
        let restart =
            restart.map(|()| Err(Status::unavailable("the agent renews its certificate")));
        let (metadata, extensions, mut incoming) = request.into_parts();
        let caller =
            Peer::admitted(&self.coordinator, &Request::from_parts(metadata, extensions, ()))
                .await?;
        let opening = timeout(OPENING_WITHIN, incoming.message()).await.unwrap_or(Ok(None))?;
        let opening = opening.ok_or_else(|| Status::invalid_argument("a link without a packet"))?;
        let ended = tokio_stream::once(Err(Status::not_found("the link has ended")));
        let incoming = Box::pin(incoming.chain(ended).merge(restart));
        self.switch.accept(&opening, caller.agent(), incoming).map(Response::new)
    }
}
