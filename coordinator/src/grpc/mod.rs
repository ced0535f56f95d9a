//! gRPC services for users and agents. A request is converted to types of `shared` and becomes a
//! command or a read of the state. The result is converted back to a message.

pub(crate) mod access;
mod accounting;
pub(crate) mod admission;
mod agent_histories;
mod agent_sites;
mod agents;
mod autoscalers;
mod backups;
mod blobs;
mod bookings;
mod cluster;
mod compare;
mod corrections;
mod demand;
mod disk_use;
mod downloads;
mod fleet;
mod fleet_views;
mod group_stops;
mod hub;
mod judges;
mod loop_jobs;
pub(crate) mod loops;
mod peers;
mod pipelines;
mod registry;
mod removal;
mod replication;
mod reports;
mod resent;
mod service;
mod serving;
mod speeds;
mod sweep_control;
mod sweep_specs;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::protocol::Greeter;
use fleetune_proto::tls::Acceptor;
use fleetune_proto::v1::access_server::AccessServer;
use fleetune_proto::v1::accounting_server::AccountingServer;
use fleetune_proto::v1::admission_server::AdmissionServer;
use fleetune_proto::v1::agent_histories_server::AgentHistoriesServer;
use fleetune_proto::v1::agent_sites_server::AgentSitesServer;
use fleetune_proto::v1::agents_server::AgentsServer;
use fleetune_proto::v1::annotations_server::AnnotationsServer;
use fleetune_proto::v1::autoscalers_server::AutoscalersServer;
use fleetune_proto::v1::backup_times_server::BackupTimesServer;
use fleetune_proto::v1::backups_server::BackupsServer;
use fleetune_proto::v1::blobs_server::BlobsServer;
use fleetune_proto::v1::bookings_server::BookingsServer;
use fleetune_proto::v1::cluster_server::ClusterServer;
use fleetune_proto::v1::corrections_server::CorrectionsServer;
use fleetune_proto::v1::demands_server::DemandsServer;
use fleetune_proto::v1::disk_use_server::DiskUseServer;
use fleetune_proto::v1::downloads_server::DownloadsServer;
use fleetune_proto::v1::fleet_server::FleetServer;
use fleetune_proto::v1::fleet_views_server::FleetViewsServer;
use fleetune_proto::v1::group_stops_server::GroupStopsServer;
use fleetune_proto::v1::hub_server::HubServer;
use fleetune_proto::v1::job_views_server::JobViewsServer;
use fleetune_proto::v1::judges_server::JudgesServer;
use fleetune_proto::v1::loop_jobs_server::LoopJobsServer;
use fleetune_proto::v1::loops_server::LoopsServer;
use fleetune_proto::v1::peers_server::PeersServer;
use fleetune_proto::v1::pipelines_server::PipelinesServer;
use fleetune_proto::v1::registry_server::RegistryServer;
use fleetune_proto::v1::replication_server::ReplicationServer;
use fleetune_proto::v1::serving_server::ServingServer;
use fleetune_proto::v1::speeds_server::SpeedsServer;
use fleetune_proto::v1::storage_server::StorageServer;
use fleetune_proto::v1::sweep_control_server::SweepControlServer;
use fleetune_proto::v1::sweep_specs_server::SweepSpecsServer;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::coordinator::Coordinator;
use fleetune_blobs::CHUNK_BYTES_MAX;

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
    // These services share the limit of open streams.
    let handlers = Arc::new(fleet::Fleet::new(Arc::clone(&coordinator)));
    let views = JobViewsServer::from_arc(Arc::clone(&handlers))
        .max_decoding_message_size(FLEET_REQUEST_BYTES_MAX);
    let fleet = FleetServer::from_arc(Arc::clone(&handlers))
        .max_decoding_message_size(FLEET_REQUEST_BYTES_MAX);
    let admission = AdmissionServer::new(admission::Admission(Arc::clone(&coordinator)))
        .max_decoding_message_size(FLEET_REQUEST_BYTES_MAX);
    let pipelines = PipelinesServer::new(pipelines::Pipelines(Arc::clone(&coordinator)))
        .max_decoding_message_size(FLEET_REQUEST_BYTES_MAX);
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
    let routes = Routes::from(page.merge(crate::serving::router(api.clone())))
        .add_service(JudgesServer::new(judges::Judges(api)))
        .add_service(ServingServer::new(serving::Serving(Arc::clone(&coordinator))))
        .add_service(Greeter)
        .add_service(loops)
        .add_service(access)
        .add_service(AccountingServer::new(accounting::Accounting(Arc::clone(&coordinator))))
        .add_service(ClusterServer::new(cluster::Cluster(Arc::clone(&coordinator))))
        .add_service(AgentSitesServer::new(agent_sites::AgentSites(Arc::clone(&coordinator))))
        .add_service(AutoscalersServer::new(autoscalers::Autoscalers(Arc::clone(&coordinator))))
        .add_service(DemandsServer::new(demand::Demands(Arc::clone(&coordinator))))
        .add_service(SpeedsServer::new(speeds::Speeds(Arc::clone(&coordinator))))
        .add_service(CorrectionsServer::new(corrections::Corrections(Arc::clone(&coordinator))))
        .add_service(BackupTimesServer::new(backups::Backups(Arc::clone(&coordinator))))
        .add_service(BackupsServer::new(backups::Backups(Arc::clone(&coordinator))))
        .add_service(DiskUseServer::new(disk_use::DiskUse(Arc::clone(&coordinator))))
        .add_service(peers)
        .add_service(copies)
        .add_service(StorageServer::new(replication::Replication(Arc::clone(&coordinator))))
        .add_service(fleet)
        .add_service(views)
        .add_service(FleetViewsServer::new(fleet_views::FleetViews(Arc::clone(&coordinator))))
        .add_service(admission)
        .add_service(pipelines)
        .add_service(RegistryServer::new(registry::Registry(Arc::clone(&coordinator))))
        .add_service(GroupStopsServer::new(group_stops::GroupStops(Arc::clone(&coordinator))))
        .add_service(SweepControlServer::new(sweep_control::SweepControl(Arc::clone(&coordinator))))
        .add_service(SweepSpecsServer::new(sweep_specs::SweepSpecs(Arc::clone(&coordinator))))
        .add_service(AgentHistoriesServer::new(agent_histories::AgentHistories(Arc::clone(
            &coordinator,
        ))))
        .add_service(AnnotationsServer::from_arc(handlers))
        .add_service(LoopJobsServer::new(loop_jobs::LoopJobs(Arc::clone(&coordinator))))
        .add_service(blobs)
        .add_service(DownloadsServer::new(downloads::Downloads(Arc::clone(&coordinator))))
        .add_service(BookingsServer::new(bookings::Bookings(Arc::clone(&coordinator))))
        .add_service(HubServer::new(hub::Hub(Arc::clone(&coordinator))))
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
