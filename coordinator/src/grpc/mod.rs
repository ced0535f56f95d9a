//! gRPC routes for users and agents. A request becomes a command or a read of the state. The routes
//! of clients encode the types of `shared` as JSON; the other routes convert protobuf messages.

pub(crate) mod access;
mod accounting;
pub(crate) mod admission;
mod agent_sites;
mod agents;
mod autoscalers;
mod backups;
mod blobs;
mod bookings;
mod cluster;
mod compare;
mod disk_use;
mod downloads;
mod fleet;
mod fleet_agents;
mod fleet_views;
mod hub;
mod job_changes;
mod jobs;
mod json_routes;
mod judges;
mod logins;
mod loop_jobs;
pub(crate) mod loops;
mod members;
mod peers;
mod pipelines;
mod registry;
mod removal;
mod replication;
mod reports;
mod resent;
mod scrub;
mod service;
mod serving;
mod streams;
mod sweeps;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::protocol::Greeter;
use fleetune_proto::tls::Acceptor;
use fleetune_proto::v1::access_server::AccessServer;
use fleetune_proto::v1::agent_sites_server::AgentSitesServer;
use fleetune_proto::v1::agents_server::AgentsServer;
use fleetune_proto::v1::backups_server::BackupsServer;
use fleetune_proto::v1::blobs_server::BlobsServer;
use fleetune_proto::v1::cluster_server::ClusterServer;
use fleetune_proto::v1::downloads_server::DownloadsServer;
use fleetune_proto::v1::fleet_server::FleetServer;
use fleetune_proto::v1::judges_server::JudgesServer;
use fleetune_proto::v1::loops_server::LoopsServer;
use fleetune_proto::v1::peers_server::PeersServer;
use fleetune_proto::v1::replication_server::ReplicationServer;
use fleetune_proto::v1::serving_server::ServingServer;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::coordinator::Coordinator;
use fleetune_blobs::CHUNK_BYTES_MAX;
use json_routes::JsonRoutes;
use streams::Streams;

/// Most open streams of a connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 1024;
/// Most requests of a connection that are handled at once.
pub const REQUESTS_PER_CONNECTION_MAX: usize = 256;
/// For a submission of many jobs with their recipes.
pub const FLEET_REQUEST_BYTES_MAX: usize = 32 << 20;
/// For a raft message with the largest command.
const RAFT_MESSAGE_BYTES_MAX: usize = 20 << 20;
/// For a report that lists a checkpoint's files.
const AGENT_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// For a part of a loop's request with its message header.
const LOOP_MESSAGE_BYTES_MAX: usize = fleetune_proto::serving::PART_BYTES + 64;
/// For a chunk with its message header.
const BLOB_MESSAGE_BYTES_MAX: usize = CHUNK_BYTES_MAX + (64 << 10);

/// Stream of replies that a task sends.
type Stream<T> = ReceiverStream<Result<T, Status>>;

/// Maximum number of replies that wait for a slow reader. After that, the sending task waits.
const ANSWERS_WAITING_MAX: usize = 64;

/// Adds the handlers of all routes in `fleetune_proto::routes`.
fn client_routes(server: JsonRoutes) -> JsonRoutes {
    let modules: [fn(JsonRoutes) -> JsonRoutes; 20] = [
        accounting::add,
        admission::add,
        autoscalers::add,
        backups::add,
        bookings::add,
        compare::add,
        disk_use::add,
        fleet_agents::add,
        fleet_views::add,
        hub::add,
        job_changes::add,
        jobs::add,
        logins::add,
        loop_jobs::add,
        members::add,
        pipelines::add,
        registry::add,
        removal::add,
        scrub::add,
        sweeps::add,
    ];
    modules.into_iter().fold(server, |server, add| add(server))
}

/// Serves requests until the coordinator stops and all open requests are answered.
pub(crate) async fn serve(
    coordinator: Arc<Coordinator>,
    incoming: Acceptor,
) -> Result<(), tonic::transport::Error> {
    let stopping = coordinator.stopping.clone();
    // Browsers and other clients of HTTP/1.1 use the same port.
    let page = crate::web::router(Arc::clone(&coordinator))
        .merge(crate::hub_api::router(Arc::clone(&coordinator)));
    let access = AccessServer::new(access::Access::new(Arc::clone(&coordinator)));
    let streams = Streams::new();
    let fleet = FleetServer::new(fleet::Fleet(Arc::clone(&coordinator), streams.clone()));
    let clients = client_routes(JsonRoutes::new(Arc::clone(&coordinator), streams)).into_router();
    let blobs = BlobsServer::new(blobs::Blobs::new(Arc::clone(&coordinator)))
        .max_decoding_message_size(BLOB_MESSAGE_BYTES_MAX);
    let agents = AgentsServer::new(agents::Agents(Arc::clone(&coordinator)))
        .max_decoding_message_size(AGENT_MESSAGE_BYTES_MAX);
    let peers = PeersServer::new(peers::Peers::new(Arc::clone(&coordinator)))
        .max_decoding_message_size(RAFT_MESSAGE_BYTES_MAX);
    let copies = ReplicationServer::new(replication::Replication(Arc::clone(&coordinator)))
        .max_decoding_message_size(crate::replication::MESSAGE_BYTES_MAX);
    let loops = LoopsServer::new(loops::Loops::new(Arc::clone(&coordinator)))
        .max_decoding_message_size(LOOP_MESSAGE_BYTES_MAX);
    let api = crate::serving::Api::new(Arc::clone(&coordinator));
    let routes = Routes::from(page.merge(crate::serving::router(api.clone())).merge(clients))
        .add_service(JudgesServer::new(judges::Judges(api)))
        .add_service(ServingServer::new(serving::Serving(Arc::clone(&coordinator))))
        .add_service(Greeter)
        .add_service(loops)
        .add_service(access)
        .add_service(ClusterServer::new(cluster::Cluster(Arc::clone(&coordinator))))
        .add_service(AgentSitesServer::new(agent_sites::AgentSites(Arc::clone(&coordinator))))
        .add_service(BackupsServer::new(backups::Backups(Arc::clone(&coordinator))))
        .add_service(peers)
        .add_service(copies)
        .add_service(fleet)
        .add_service(blobs)
        .add_service(DownloadsServer::new(downloads::Downloads(Arc::clone(&coordinator))))
        .add_service(agents);
    let routes = Routes::from(crate::gate::protect(routes.into_axum_router(), coordinator));
    let mut server = Server::builder()
        .accept_http1(true)
        .http2_max_header_list_size(crate::gate::HTTP2_HEADER_BYTES_MAX)
        .concurrency_limit_per_connection(REQUESTS_PER_CONNECTION_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .http2_keepalive_timeout(Some(Duration::from_secs(20)));
    server
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, async move { stopping.cancelled().await })
        .await
}
