//! Start and stop of a coordinator.

use std::fs::{File, TryLockError};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::tls::{Acceptor, Authority, ServerTls, TlsError};
use fleetune_proto::{ConnectionLimits, Incoming};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::clock::Clock;
use crate::coordinator::Coordinator;
use crate::dispatch::Dispatcher;
use crate::fleet_state::FleetState;
use crate::hub::HubFiles;
use crate::journal::{Journal, Limits};
use crate::local_admin::{create_local_admin, record_authority, remove_local_admin};
use crate::notify::Notifier;
use crate::raft::storage::{Database, Disk, Identity, Log};
use crate::raft::{Machine as _, Node, NodeSettings, SingleNode};
use crate::recovery::Mark;
use crate::security::Security;
use crate::servers::Servers;
use crate::sessions::Sessions;
use crate::uploads::PendingUploads;
use crate::{Settings, compat, grpc, recovery};
use fleetune_blobs::{BlobStore, create_private};

/// Time to wait for open requests when stopping.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// Maximum number of open files and connections.
const FILES_MAX: u64 = 65_536;

/// Error of a coordinator that did not start, or that ended without being asked.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct ServeError(#[from] Fault);

#[derive(Debug, Error)]
enum Fault {
    #[error("cannot {action} {path}: {source}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("another coordinator runs in {0}; stop it first, or give this one another folder")]
    Taken(PathBuf),
    #[error("cannot listen on {address}: {source}; is another coordinator running there?")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Storage(#[from] crate::raft::storage::StorageError),
    #[error(
        "cannot migrate the database of an earlier release: {0}. The old database is unchanged, and that release still opens it"
    )]
    Migration(#[from] compat::MigrationError),
    #[error(transparent)]
    Node(#[from] crate::raft::NodeError),
    #[error(transparent)]
    Machine(#[from] crate::raft::MachineError),
    #[error(transparent)]
    Blobs(#[from] fleetune_blobs::BlobError),
    #[error("cannot load the state: {0}")]
    Lead(#[from] crate::raft::ProposeError),
    #[error(transparent)]
    Request(#[from] crate::error::Error),
    #[error(transparent)]
    Hub(#[from] fleetune_hub::HubError),
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    #[error("the network service ended: {0}")]
    Network(#[from] tonic::transport::Error),
    #[error("a part of the coordinator panicked")]
    Panicked,
    #[error(
        "a lease of {lease:?} with a heartbeat every {heartbeat:?}: a lease is at least three heartbeats"
    )]
    Lease { lease: Duration, heartbeat: Duration },
}

/// Runs a coordinator until `shutdown` resolves. Calls `ready` with the bound address when it
/// accepts requests.
///
/// # Errors
/// If it cannot start (a folder in use or damaged, an address in use), or if it can no longer
/// guarantee that acknowledged changes are durable. The process must end then.
pub async fn serve(
    settings: Settings,
    ready: impl FnOnce(SocketAddr),
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    run(settings, ready, shutdown).await.map_err(ServeError)
}

async fn run(
    settings: Settings,
    ready: impl FnOnce(SocketAddr),
    shutdown: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let Settings { lease, heartbeat, .. } = settings;
    if heartbeat.is_zero() || lease < heartbeat * 3 {
        return Err(Fault::Lease { lease, heartbeat });
    }
    let connections = ConnectionLimits::for_file_limit(allow_files());
    let folder = &settings.data_dir;
    let _lock = lock(folder)?;
    let address = settings.listen;
    let listen = |source| Fault::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(listen)?;
    let address = listener.local_addr().map_err(listen)?;

    let security = if address.ip().is_loopback() {
        remove_local_admin(folder);
        None
    } else {
        let path = folder.join("audit.jsonl");
        let io = |source| Fault::Io { action: "write to", path, source };
        Some(Security::new(Authority::open(folder)?, folder).map_err(io)?)
    };
    settings.tls.warn_if_out_of_date();
    let hub = settings.hub.map(|access| HubFiles::new(access, folder).map(Arc::new)).transpose()?;
    let log = open_log(folder)?;
    let identity = log.identity().clone();
    let lost = Mark::read(folder).filter(|mark| !mark.is_known_to(&identity.cluster, log.last()));
    let (sender, events) = mpsc::unbounded_channel();
    let node_settings =
        NodeSettings { snapshot_entries: settings.snapshot_entries, ..NodeSettings::default() };
    let (node, mut ended) =
        Node::start(log, FleetState::default(), SingleNode, &node_settings, sender)?;
    let stopping = CancellationToken::new();
    let coordinator = Arc::new(Coordinator {
        folder: folder.clone(),
        node,
        blobs: BlobStore::open(folder)?,
        journal: Journal::new(&folder.join("jobs"), Limits::default()),
        sessions: Sessions::default(),
        servers: Servers::new(settings.server_idle, settings.server_wait),
        watchers: Arc::default(),
        disk: Disk::under(folder),
        uploads: PendingUploads::default(),
        hub,
        security,
        cluster: identity.cluster,
        clock: Clock::start(),
        heartbeat,
        lease,
        blob_age_min: settings.blob_age_min,
        keep_results: settings.keep_results,
        stopping: stopping.clone(),
    });
    // The state contains all acknowledged changes before the first request is answered.
    if let Err(error) = coordinator.node.read_barrier().await {
        // If the node has already ended, its own error explains why.
        coordinator.node.stop();
        ended.wait().await?;
        return Err(error.into());
    }
    if let Some(mark) = lost {
        recovery::take_over(&coordinator, &mark).await?;
    }
    if let Some(security) = &coordinator.security {
        record_authority(&coordinator, security).await?;
        create_local_admin(&coordinator, security, address).await?;
    }
    let tls = coordinator.security.as_ref().map(|security| {
        let names = settings.tls.all_names(address.ip());
        ServerTls::new(&security.authority, &names, settings.tls.certificate.clone())
    });
    let tls = tls.transpose()?;
    let records = Arc::clone(&coordinator);
    tokio::task::spawn_blocking(move || records.write_missing_results());
    let notifier = Notifier::new(settings.notify, folder);
    let dispatcher = Dispatcher::new(Arc::clone(&coordinator), events, notifier);
    let incoming = Acceptor::new(Incoming::new(listener, connections), tls);
    let mut dispatcher = tokio::spawn(dispatcher.run());
    let mut server = tokio::spawn(grpc::serve(Arc::clone(&coordinator), incoming));
    tracing::info!(%address, cluster = coordinator.cluster, node = identity.node, "coordinator is up");
    ready(address);

    let outcome = tokio::select! {
        () = shutdown => Ok(()),
        end = ended.wait() => end.map_err(Fault::from),
        end = &mut server => match end {
            Ok(end) => end.map_err(Fault::from),
            Err(_) => Err(Fault::Panicked),
        },
        // The dispatcher ends when the node does, a moment before the node returns its error.
        _ = &mut dispatcher => match tokio::time::timeout(STOP_WITHIN, ended.wait()).await {
            Ok(Err(error)) => Err(error.into()),
            _ => Err(Fault::Panicked),
        },
    };
    stopping.cancel();
    if outcome.is_err() {
        // Changes that are not durable must not be served any longer.
        server.abort();
        return outcome;
    }
    if tokio::time::timeout(STOP_WITHIN, &mut server).await.is_err() {
        tracing::warn!("open requests were cut off");
        server.abort();
    }
    // The cancelled token ends the dispatcher.
    dispatcher.await.map_err(|_| Fault::Panicked)?;
    coordinator.node.stop();
    ended.wait().await.map_err(Fault::from)
}

/// Raises the limit of open files as far as allowed, because each agent and user needs a
/// connection, which counts as a file. Returns the limit.
fn allow_files() -> u64 {
    let (now, allowed) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
    let wanted = allowed.min(FILES_MAX);
    if now >= wanted {
        return now;
    }
    match setrlimit(Resource::RLIMIT_NOFILE, wanted, allowed) {
        Ok(()) => wanted,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit of open connections");
            now
        }
    }
}

/// Locks the folder for one coordinator while the returned file is open.
fn lock(folder: &Path) -> Result<File, Fault> {
    let io = |action, path: &Path| {
        let path = path.to_owned();
        move |source| Fault::Io { action, path, source }
    };
    create_private(folder).map_err(io("create", folder))?;
    let path = folder.join("lock");
    let file = File::create(&path).map_err(io("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Fault::Taken(folder.to_owned())),
        Err(TryLockError::Error(source)) => Err(io("lock", &path)(source)),
    }
}

/// Opens the log in `folder`, and migrates that of an earlier release. If there is none, creates a cluster with one node.
fn open_log(folder: &Path) -> Result<Log<Database>, Fault> {
    compat::finish_migration(folder)?;
    match Log::open(Database::open(&folder.join("raft"))?)? {
        Ok(log) => Ok(compat::migrate(folder, log)?),
        Err(empty) => {
            let io = |source| Fault::Io { action: "write to", path: folder.to_owned(), source };
            Mark::note_unknown(folder).map_err(io)?;
            let fresh = uuid::Uuid::new_v4();
            let node = fresh.as_u64_pair().0.max(1);
            let identity = Identity { cluster: fresh.to_string(), node };
            let state = FleetState::default().snapshot()?;
            Ok(Log::bootstrap(empty, identity, &[node], &state)?)
        }
    }
}
