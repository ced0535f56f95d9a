//! Server that sends cached blobs to other agents, if the owner enabled it. It also takes their links to
//! [workers].
//!
//! ```text
//!   other agents ── blob hash ──▶ share ──▶ cache
//! ```
//!
//! A client must know a blob's hash. Blobs cannot be listed or found by path. Every chunk is
//! verified against the hash before it is sent. The server does not use the GPU, so it continues
//! while the owner uses the GPU.

mod peer;
mod workers;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use fleetune_blobs::{StoredBlob, StoredError};
use fleetune_proto::blob::{read_hash, stream_blob};
use fleetune_proto::client::host_and_port;
use fleetune_proto::connections::is_of_own_account;
use fleetune_proto::tls::{Credentials, Proof, agent_server_config};
use fleetune_proto::v1;
use fleetune_proto::v1::blobs_server::{Blobs, BlobsServer};
use fleetune_proto::v1::workers_server::WorkersServer;
use fleetune_proto::{Client, ConnectionLimits, Incoming};
use fleetune_shared::BlobHash;
use nix::sys::resource::{Resource, getrlimit};
use tokio::net::{TcpListener, UdpSocket, lookup_host};
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio_stream::{Stream, StreamExt};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{self, Server};
use tonic::{Request, Response, Status, Streaming};
use tracing::{error, info, warn};

use crate::AgentError;
use crate::cache::Cache;
use crate::frames::MESSAGE_BYTES_MAX;
use crate::peers::Switch;
use crate::settings::ShareSettings;
use peer::Peer;
use workers::WorkerServer;

/// Maximum number of concurrent transfers. Further clients must retry. The limit is low, because a
/// workstation's network is slower than a server's.
const TRANSFERS_MAX: usize = 8;
const STAT_HASHES_MAX: usize = 1000;
const STREAMS_PER_CONNECTION_MAX: u32 = 64;

/// Running server. Dropping it stops the server.
pub(crate) struct Share {
    address: String,
    _server: AbortOnDropHandle<()>,
}

impl Share {
    /// Starts the server. With `credentials`, it serves only agents that the coordinator admits,
    /// and without them only programs of its own account on this machine.
    pub(crate) async fn open(
        settings: &ShareSettings,
        coordinator: &Client,
        (cache, switch): (Arc<Cache>, Arc<Switch>),
        credentials: Option<watch::Receiver<Credentials>>,
    ) -> Result<Self, AgentError> {
        let address = settings.listen;
        let fail = |source| AgentError::Share { address, source };
        let listener = TcpListener::bind(address).await.map_err(fail)?;
        let bound = listener.local_addr().map_err(fail)?;
        let address = match &settings.advertised {
            Some(address) => address.clone(),
            None => advertised_to_any(bound, coordinator).await.map_err(AgentError::ShareAs)?,
        };
        info!("models and data are shared at {address}");
        let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(now, _)| now);
        let limits = ConnectionLimits::for_file_limit(files);
        let transfers = Arc::new(Semaphore::new(TRANSFERS_MAX));
        let service = BlobServer { cache, transfers, coordinator: coordinator.clone() };
        let workers = WorkerServer {
            switch,
            coordinator: coordinator.clone(),
            restarts: watch::Sender::new(()),
        };
        let listener = listener.into_std().map_err(fail)?;
        let server = tokio::spawn(async move {
            // Jobs do not depend on this server.
            if let Err(error) = serve(&listener, limits, (&service, &workers), credentials).await {
                error!("sharing has ended: {error}");
            }
        });
        Ok(Self { address, _server: AbortOnDropHandle::new(server) })
    }

    /// Returns the address for other agents, as `HOST:PORT`.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }
}

/// Serves blobs. The server restarts with each renewal of the agent's certificate.
async fn serve(
    listener: &std::net::TcpListener,
    limits: ConnectionLimits,
    (service, workers): (&BlobServer, &WorkerServer),
    mut credentials: Option<watch::Receiver<Credentials>>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    loop {
        let proof = credentials.as_mut().map(|credentials| credentials.borrow_and_update().clone());
        let (server, has_tls) = match proof.map(|credentials| credentials.proof) {
            Some(Proof::Certificate { chain, key }) => {
                (Server::builder().tls_config(agent_server_config(&chain, &key))?, true)
            }
            _ => (Server::builder(), false),
        };
        let renewed = async {
            let changed = match &mut credentials {
                Some(credentials) => credentials.changed().await.is_ok(),
                None => false,
            };
            if !changed {
                std::future::pending::<()>().await;
            }
            workers.restarts.send_replace(());
        };
        let incoming = Incoming::new(TcpListener::from_std(listener.try_clone()?)?, limits);
        // A connection whose account is unknown is closed too, and its agent asks the coordinator.
        let incoming = incoming.filter(move |accepted| {
            has_tls || accepted.as_ref().is_ok_and(|it| is_of_own_account(it).is_ok_and(|own| own))
        });
        let served: Result<(), transport::Error> = server
            .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
            .http2_keepalive_interval(Some(Duration::from_secs(10)))
            .http2_keepalive_timeout(Some(Duration::from_secs(20)))
            .add_service(BlobsServer::new(service.clone()))
            .add_service(
                WorkersServer::new(workers.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            )
            .serve_with_incoming_shutdown(incoming, renewed)
            .await;
        served?;
    }
}

/// Returns [`advertised`] for the first coordinator whose name is known and has a route.
async fn advertised_to_any(bound: SocketAddr, coordinator: &Client) -> std::io::Result<String> {
    let mut found = advertised(bound, coordinator.address()).await;
    for other in coordinator.addresses().iter().filter(|it| *it != coordinator.address()) {
        if found.is_err() {
            found = advertised(bound, other).await;
        }
    }
    found
}

/// Returns the address for other agents. This is the bound address or, if that is unspecified
/// (`0.0.0.0` or `::`), the local address used to reach the coordinator.
async fn advertised(bound: SocketAddr, coordinator: &str) -> std::io::Result<String> {
    if !bound.ip().is_unspecified() {
        return Ok(bound.to_string());
    }
    let host = host_and_port(coordinator);
    let remote = lookup_host(host).await?.next();
    let remote = remote.ok_or_else(|| std::io::Error::other(format!("{host} has no address")))?;
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Sends no packet. The system only selects a route.
    let way = UdpSocket::bind((any, 0)).await?;
    way.connect(remote).await?;
    Ok(SocketAddr::new(way.local_addr()?.ip(), bound.port()).to_string())
}

/// Implementation of the blob service.
#[derive(Clone)]
struct BlobServer {
    cache: Arc<Cache>,
    transfers: Arc<Semaphore>,
    coordinator: Client,
}

fn busy<E>(_: E) -> Status {
    Status::resource_exhausted("all transfers are in use, try again in a moment")
}

fn no_uploads() -> Status {
    Status::permission_denied("an agent does not accept uploads; send it to the coordinator")
}

fn hash(bytes: &[u8]) -> Result<BlobHash, Status> {
    read_hash(bytes).map_err(Status::invalid_argument)
}

/// Converts a storage error to a status for the client. Removes a damaged blob from the cache.
fn to_status(cache: &Cache, blob: BlobHash, error: &StoredError) -> Status {
    let message = format!("blob {}: {error}", blob.short());
    match error {
        StoredError::Missing => Status::not_found(message),
        StoredError::Offset(_) => Status::out_of_range(message),
        StoredError::Damaged => {
            cache.drop_damaged(blob);
            Status::data_loss(message)
        }
        StoredError::Io { .. } => {
            warn!("{message}");
            Status::internal(message)
        }
    }
}

impl BlobServer {
    async fn open(&self, blob: BlobHash) -> Result<StoredBlob, Status> {
        let cache = Arc::clone(&self.cache);
        let open = move || cache.open(blob).map_err(|error| to_status(&cache, blob, &error));
        spawn_blocking(open).await.map_err(|error| Status::internal(error.to_string()))?
    }
}

#[tonic::async_trait]
impl Blobs for BlobServer {
    async fn stat(
        &self,
        request: Request<v1::StatRequest>,
    ) -> Result<Response<v1::StatReply>, Status> {
        Peer::admitted(&self.coordinator, &request).await?;
        let hashes = request.into_inner().hashes;
        if hashes.len() > STAT_HASHES_MAX {
            let found = hashes.len();
            let message = format!("{found} hashes asked for, expected at most {STAT_HASHES_MAX}");
            return Err(Status::resource_exhausted(message));
        }
        let stat = |name: &Vec<u8>| -> Result<v1::BlobStat, Status> {
            let bytes = self.cache.bytes_of(hash(name)?);
            Ok(v1::BlobStat { complete: bytes.is_some(), bytes_present: bytes.unwrap_or(0) })
        };
        let stats = hashes.iter().map(stat).collect::<Result<_, _>>()?;
        Ok(Response::new(v1::StatReply { stats }))
    }

    async fn put(
        &self,
        _: Request<Streaming<v1::PutPart>>,
    ) -> Result<Response<v1::PutReply>, Status> {
        Err(no_uploads())
    }

    async fn put_small(
        &self,
        _: Request<v1::PutSmallRequest>,
    ) -> Result<Response<v1::PutReply>, Status> {
        Err(no_uploads())
    }

    async fn outboard(
        &self,
        request: Request<v1::OutboardRequest>,
    ) -> Result<Response<v1::OutboardReply>, Status> {
        Peer::admitted(&self.coordinator, &request).await?;
        let blob = hash(&request.into_inner().hash)?;
        let _transfer = self.transfers.try_acquire().map_err(busy)?;
        let values = self.open(blob).await?.outboard().to_bytes();
        Ok(Response::new(v1::OutboardReply { values }))
    }

    type GetStream = Pin<Box<dyn Stream<Item = Result<v1::Chunk, Status>> + Send>>;

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<Self::GetStream>, Status> {
        let peer = Arc::new(Peer::admitted(&self.coordinator, &request).await?);
        let v1::GetRequest { hash: name, offset, length } = request.into_inner();
        let blob = hash(&name)?;
        let transfer = Arc::clone(&self.transfers).try_acquire_owned().map_err(busy)?;
        let opened = self.open(blob).await?.chunks(offset, length);
        let cache = Arc::clone(&self.cache);
        let chunks = opened.map_err(|error| to_status(&cache, blob, &error))?;
        let chunks = stream_blob(chunks, transfer, move |error| to_status(&cache, blob, &error));
        Ok(Response::new(Box::pin(chunks.then(move |chunk| {
            let peer = Arc::clone(&peer);
            async move { peer.require_admitted().await.and(chunk) }
        }))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn advertised_address_is_reachable() {
        let address_for = async |bound: &str, coordinator: &str| {
            advertised(bound.parse().unwrap(), coordinator).await
        };
        let own = address_for("192.168.1.5:7071", "http://10.0.0.1:7070").await.unwrap();
        assert_eq!(own, "192.168.1.5:7071");
        let any = address_for("0.0.0.0:7071", "http://127.0.0.1:7070").await.unwrap();
        assert_eq!(any, "127.0.0.1:7071");
        assert!(address_for("0.0.0.0:7071", "http://no.such.host.invalid:7070").await.is_err());
    }
}
