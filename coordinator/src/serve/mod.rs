//! Start and stop of a coordinator.

mod address;
mod error;
mod folder;
mod join;
mod recover;
mod restore;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fleetune_blobs::BlobStore;
use fleetune_loopback::admits_own_account;
use fleetune_proto::members::MemberId;
use fleetune_proto::tls::{Acceptor, Authority, ServerTls};
use fleetune_proto::{ConnectionLimits, Incoming};
use fleetune_scheduler::state::{Effect, SecretHash};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::answer_cache::AnswerCache;
use crate::clock::Clock;
use crate::coordinator::Coordinator;
use crate::copies::Copies;
use crate::downloads::Downloads;
use crate::ends_cache::EndsCache;
use crate::evaluation_files::{JudgeCache, ScorerCache};
use crate::fleet_state::own_profile;
use crate::gateways::Gateways;
use crate::hub::HubFiles;
use crate::journal::{Journal, Limits};
use crate::local_admin::{has_login, record_authority, remove_local_admin, write_login};
use crate::peers::{Links, Peers};
use crate::preflight::{PreflightRunner, Preflights};
use crate::raft::storage::{DATABASE, Database, Disk, Log, SnapshotFolder};
use crate::raft::{Ended, Event, Node, NodeSettings};
use crate::recent_checkpoints::RecentCheckpoints;
use crate::recovery::Mark;
use crate::replica::Replica;
use crate::rules::CoordinatorRules;
use crate::security::{Security, has_logins};
use crate::servers::Servers;
use crate::sessions::Sessions;
use crate::tasks::spawn;
use crate::uploads::PendingUploads;
use crate::waits::Waits;
use crate::{Settings, cluster, grpc, recovery, replication};
use error::Fault;
pub use error::ServeError;
pub use folder::is_isolated;
pub use recover::{RecoverOptions, RecoverReport, recover};
pub use restore::{RestoreOptions, RestoreReport, restore, restore_isolated};

/// Time to wait for open requests when stopping.
const STOP_WITHIN: Duration = Duration::from_secs(3);
/// Time for which a removed member still votes, for those that have not learned of its removal.
const REMOVED_STAYS: Duration = Duration::from_secs(2);

/// Maximum number of open files and connections.
const FILES_MAX: u64 = 65_536;

/// Runs a coordinator until `shutdown` resolves. Calls `ready` with the bound address when it
/// accepts requests.
///
/// # Errors
/// If it cannot start (a folder in use or damaged, an address in use, a refused join), if it was
/// removed from its fleet, or if it can no longer guarantee that acknowledged changes are durable.
/// The process must end then.
pub async fn serve(
    settings: Settings,
    ready: impl FnOnce(SocketAddr),
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let rules = CoordinatorRules::default();
    Box::pin(run(settings, rules, None, ready, shutdown)).await.map_err(ServeError)
}

/// Runs a coordinator with `rules` for the stored files. It checks the files of submissions with
/// `preflight`, whereas [`serve`] reads none.
///
/// # Errors
/// As [`serve`].
pub async fn serve_with_rules(
    settings: Settings,
    rules: CoordinatorRules,
    preflight: PreflightRunner,
    ready: impl FnOnce(SocketAddr),
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    Box::pin(run(settings, rules, Some(preflight), ready, shutdown)).await.map_err(ServeError)
}

async fn run(
    settings: Settings,
    rules: CoordinatorRules,
    preflight: Option<PreflightRunner>,
    ready: impl FnOnce(SocketAddr),
    shutdown: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let Settings { lease, heartbeat, .. } = settings;
    if heartbeat.is_zero() || lease < heartbeat * 3 {
        return Err(Fault::Lease { lease, heartbeat });
    }
    let connections = ConnectionLimits::for_file_limit(allow_files());
    let folder = &settings.data_dir;
    let _lock = folder::lock(folder)?;
    let address = settings.listen;
    let listen = |source| Fault::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(listen)?;
    let address = listener.local_addr().map_err(listen)?;
    settings.tls.warn_if_out_of_date();

    let log = match (folder::open_log(folder)?, &settings.join) {
        (Ok(log), _) => {
            join::join_again(&settings, address, log.last(), log.identity().clone()).await;
            log
        }
        (Err(empty), Some(join)) => join::join(&settings, join, address, empty).await?,
        (Err(empty), None) => folder::found(folder, empty)?,
    };
    let cluster = &log.identity().cluster;
    let lost = Mark::read(folder).filter(|mark| !mark.is_known_to(cluster, log.last()));
    let (coordinator, mut ended, events) = start(&settings, rules, preflight, address, log).await?;
    let is_alone = coordinator.is_alone();
    let admin = match prepare(&coordinator, &settings, address, lost).await {
        Ok(admin) => admin,
        Err(error) => {
            // If the node has already ended, its own error explains why.
            coordinator.node.stop();
            return Err(ended.wait().await.map_or_else(Fault::from, |()| error));
        }
    };
    let mut names = settings.tls.all_names(address.ip());
    names.extend(address::advertised_name(&settings).filter(|name| !names.contains(name)));
    let authority = &coordinator.security.authority;
    let tls = ServerTls::new(authority, &names, settings.tls.certificate.clone())?;
    let closing = CancellationToken::new();
    let _close_on_return = closing.clone().drop_guard();
    let incoming = Incoming::new(listener, connections).closed_by(closing);
    let incoming = Acceptor::new(incoming, Some(tls));
    let replica = Replica::new(Arc::clone(&coordinator), events, settings.notify.clone());
    let (mut replica, mut server) = spawn_tasks(&coordinator, &settings, replica, incoming);

    let (cluster, member) = (&coordinator.cluster, MemberId(coordinator.node.id()));
    let take_part = async {
        // A member that has its state and its admin is of use without a leader too.
        let is_new = admin.is_some() || coordinator.node.applied() == 0;
        if is_new {
            cluster::announce(&coordinator, admin).await;
        }
        tracing::info!(%address, cluster, %member, "coordinator is up");
        ready(address);
        if !is_new && !is_alone {
            cluster::announce(&coordinator, None).await;
        }
        std::future::pending::<()>().await;
    };
    let removed = async {
        coordinator.peers.removed.cancelled().await;
        tokio::time::sleep(REMOVED_STAYS).await;
    };
    let outcome = tokio::select! {
        () = shutdown => Ok(()),
        () = take_part => Ok(()),
        () = removed => Err(Fault::Removed),
        end = ended.wait() => end.map_err(Fault::from),
        end = &mut server => match end {
            Ok(end) => end.map_err(Fault::from),
            Err(_) => Err(Fault::Panicked),
        },
        // The replica ends when the node does, a moment before the node returns its error.
        _ = &mut replica => match tokio::time::timeout(STOP_WITHIN, ended.wait()).await {
            Ok(Err(error)) => Err(error.into()),
            _ => Err(Fault::Panicked),
        },
    };
    // The others need not wait for an election.
    if outcome.is_ok()
        && let Err(error) = cluster::hand_over(&coordinator).await
    {
        tracing::warn!(%error, "stops without a successor");
    }
    coordinator.stopping.cancel();
    if outcome.is_err() {
        // Changes that are not durable must not be served any longer.
        server.abort();
        coordinator.node.stop();
        return outcome;
    }
    if tokio::time::timeout(STOP_WITHIN, &mut server).await.is_err() {
        tracing::warn!("open requests were cut off");
        server.abort();
    }
    coordinator.recall_requests();
    // The cancelled token ends the replica.
    replica.await.map_err(|_| Fault::Panicked)?;
    coordinator.node.stop();
    ended.wait().await.map_err(Fault::from)
}

/// Starts all tasks, and returns those of the replica and the server.
///
/// Code that an `async` or generic function reaches is compiled in each crate that calls it. This
/// function is neither, so the server is compiled once.
fn spawn_tasks(
    coordinator: &Arc<Coordinator>,
    settings: &Settings,
    replica: Replica,
    incoming: Acceptor,
) -> (JoinHandle<()>, JoinHandle<Result<(), tonic::transport::Error>>) {
    let replica = spawn(replica.run());
    let server = spawn(grpc::serve(Arc::clone(coordinator), incoming));
    spawn(cluster::keep_links(Arc::clone(coordinator)));
    if let Some(join) = &settings.join {
        spawn(cluster::follow_hints(Arc::clone(coordinator), join.address.clone()));
    }
    spawn(cluster::watch_health(Arc::clone(coordinator)));
    spawn(replication::run(Arc::clone(coordinator)));
    (replica, server)
}

/// Opens the other parts of the data folder, and starts the raft node.
async fn start(
    settings: &Settings,
    rules: CoordinatorRules,
    preflight: Option<PreflightRunner>,
    address: SocketAddr,
    log: Log<Database>,
) -> Result<(Arc<Coordinator>, Ended, UnboundedReceiver<Event<Effect>>), Fault> {
    let (folder, identity) = (&settings.data_dir, log.identity().clone());
    let security =
        Security::new(Authority::open(folder)?, folder, admits_own_account(address.ip()));
    let security = security.map_err(Fault::io("write to", &folder.join("audit.jsonl")))?;
    let credentials = (!security.admits_own_account)
        .then(|| security.authority.certify_member(MemberId(identity.node)));
    let hub = settings.hub.clone().map(|access| HubFiles::new(access, folder).map(Arc::new));
    let (hub, credentials, blobs) =
        (hub.transpose()?, credentials.transpose()?, BlobStore::open(folder)?);
    let preflights = preflight.map(|runner| Preflights::open(runner, folder)).transpose();
    let preflights = preflights.map_err(Fault::io("clean", folder))?;

    let (links, (sender, events)) = (Links::default(), mpsc::unbounded_channel());
    let snapshots = SnapshotFolder::open(&folder.join(DATABASE))?;
    let node_settings =
        NodeSettings { snapshot_entries: settings.snapshot_entries, ..NodeSettings::default() };
    let (node, ended) = Node::start(log, snapshots, links.clone(), &node_settings, sender)?;
    let members = node.status().members;
    let recorded = members.get(identity.node).map(|member| member.profile.address.as_str());
    let own_address = address::own_address(settings, address, recorded).await?;
    let member = (identity.node, identity.cluster.clone());
    let is_isolated = is_isolated(folder).map_err(Fault::io("read", folder))?;
    if is_isolated {
        tracing::warn!("this is an isolated copy: no agents, notifications or expiry of results");
    }
    let coordinator = Coordinator {
        folder: folder.clone(),
        node,
        peers: Peers::new(member, own_address, credentials, links),
        blobs,
        copies: Copies::default(),
        journal: Journal::new(&folder.join("jobs"), Limits::default()),
        sessions: Sessions::default(),
        waits: Waits::default(),
        downloads: Downloads::default(),
        answers: AnswerCache::default(),
        ends: EndsCache::default(),
        scorers: ScorerCache::default(),
        checks: crate::result_checks::CheckCache::default(),
        judges: JudgeCache::default(),
        gateways: Gateways::default(),
        recent_checkpoints: RecentCheckpoints::default(),
        servers: Servers::new(settings.server_idle, settings.server_wait),
        watchers: Arc::default(),
        disk: Disk::under(folder),
        uploads: PendingUploads::default(),
        hub,
        preflights,
        security,
        cluster: identity.cluster,
        is_isolated,
        clock: Clock::start(),
        heartbeat: settings.heartbeat,
        lease: settings.lease,
        blob_age_min: settings.blob_age_min,
        keep_results: settings.keep_results,
        rules,
        removal_turn: tokio::sync::RwLock::default(),
        sweep_turns: crate::sweep_turn::SweepTurns::default(),
        stopping: CancellationToken::new(),
    };
    Ok((Arc::new(coordinator), ended, events))
}

/// Does what must precede the first request. Returns the hash of a new admin's token, if a leader
/// has yet to record it. `lost` is the mark of files that the database does not know.
async fn prepare(
    coordinator: &Coordinator,
    settings: &Settings,
    address: SocketAddr,
    lost: Option<Mark>,
) -> Result<Option<SecretHash>, Fault> {
    let Coordinator { node, security, folder, .. } = coordinator;
    folder::check_place(coordinator, settings, lost.as_ref())?;
    let is_alone = coordinator.is_alone();
    let admin = if security.admits_own_account {
        remove_local_admin(folder);
        None
    } else if !is_alone && has_login(coordinator, address)? {
        // Without a majority, a new token would lock the admin out.
        None
    } else {
        Some(write_login(folder, security, address)?)
    };
    if !is_alone {
        return Ok(admin);
    }
    node.read_barrier().await?;
    if let Some(mark) = lost {
        recovery::take_over(coordinator, &mark).await?;
    }
    if !security.admits_own_account || coordinator.state(has_logins) {
        record_authority(coordinator).await?;
    }
    cluster::accept_announcement(coordinator, node.id(), own_profile(String::new()), admin).await?;
    Ok(None)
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
