//! Tasks that keep a link open to every other member.
//!
//! Members of different protocol numbers have no link, so each counts the other as down. Raft is then safe
//! as in any partition: only a majority with one number accepts changes, and only it gets their entries.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::client::why_unreachable;
use fleetune_proto::members::MemberId;
use fleetune_proto::protocol::version_in;
use fleetune_proto::v1::{self, peers_client::PeersClient};
use fleetune_proto::waiting::Waiting;
use fleetune_shared::protocol::{ProgramVersion, mismatch};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, Streaming};

use super::snapshots::send_snapshot;
use crate::coordinator::Coordinator;
use crate::error::REMOVED;
use crate::peers::Link;
use crate::raft::SnapshotOutcome;
use crate::rules::MemberRules;
use crate::tasks::spawn;

/// Time between two reports of a member.
pub(crate) const REPORT_EVERY: Duration = Duration::from_millis(500);
/// Time without a report after which a link is closed.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Pauses before a new attempt, after a failure and after a refusal.
const RETRY_AFTER: Duration = Duration::from_millis(200);
const REFUSED_RETRY_AFTER: Duration = Duration::from_secs(2);
/// Maximum number of messages that wait for a member. Raft sends the entries of others again.
const MESSAGES_WAITING_MAX: usize = 1024;

/// Runs until the coordinator stops.
pub(crate) async fn keep_links(coordinator: Arc<Coordinator>) {
    let (mut statuses, mut changes) = (coordinator.node.statuses(), coordinator.peers.changes());
    let mut tasks: HashMap<u64, (String, AbortOnDropHandle<()>)> = HashMap::new();
    loop {
        let wanted = coordinator.peers.addresses(&coordinator.node.status().members);
        let stale = tasks.extract_if(|id, (address, _)| wanted.get(id) != Some(address));
        for (id, (_, task)) in stale.collect::<Vec<_>>() {
            task.abort();
            // The task must not open a link after it was closed. Its result is the cancellation.
            let _ = task.await;
            close(&coordinator, id, "its address has changed");
        }
        for (id, address) in wanted {
            tasks.entry(id).or_insert_with(|| {
                let task = spawn(keep_link(Arc::clone(&coordinator), id, address.clone()));
                (address, AbortOnDropHandle::new(task))
            });
        }
        tokio::select! {
            () = coordinator.stopping.cancelled() => return,
            _ = statuses.changed() => {}
            _ = changes.changed() => {}
        }
    }
}

async fn keep_link(coordinator: Arc<Coordinator>, id: u64, address: String) {
    loop {
        let Err(status) = run_link(&coordinator, id, &address).await;
        if status.metadata().contains_key(REMOVED) {
            coordinator.peers.removed.cancel();
        }
        // The advice after a semicolon is for users who have typed an address.
        let cause =
            why_unreachable(&status).and_then(|why| why.split(';').next().map(str::to_owned));
        let problem = cause.unwrap_or_else(|| status.message().into());
        coordinator.peers.set_other_protocol(id, status.code() == Code::FailedPrecondition);
        if close(&coordinator, id, &problem) {
            tracing::warn!(member = %MemberId(id), address, problem, "no link");
        }
        let is_refused = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        tokio::time::sleep(if is_refused { REFUSED_RETRY_AFTER } else { RETRY_AFTER }).await;
    }
}

/// Closes a link and tells raft that all on its way is lost. Returns whether the problem is new.
fn close(coordinator: &Coordinator, id: u64, problem: &str) -> bool {
    let is_new = coordinator.peers.close(id, problem);
    coordinator.node.report_snapshot(id, SnapshotOutcome::Lost);
    coordinator.node.report_unreachable(id);
    is_new
}

async fn run_link(coordinator: &Coordinator, id: u64, address: &str) -> Result<Infallible, Status> {
    let Coordinator { node, peers, .. } = coordinator;
    let own_address = peers.address(&node.status().members);
    let connect = || peers.connect(id, address, &own_address);
    let (messages, waiting) = mpsc::channel(MESSAGES_WAITING_MAX);
    let waiting = ReceiverStream::new(waiting).map(|encoded| v1::RaftMessage { encoded });
    let mut client = PeersClient::new(connect()?);
    let opened = timeout(SILENCE_MAX, client.link(waiting)).await.map_err(|_| silent())?;
    let opened = opened?;
    // A member without a number opens the link without a check.
    let version = version_in(opened.metadata().as_ref()).map_err(Status::internal)?;
    if let Some(upgrade) =
        mismatch(("that coordinator", version), ("this coordinator", ProgramVersion::OWN))
    {
        return Err(Status::failed_precondition(upgrade));
    }
    let rules = MemberRules::read(opened.metadata())
        .map_err(|why| Status::internal(format!("its rules for storage are unreadable: {why}")))?;
    let mut reports = opened.into_inner();

    let (snapshots, mut asked) = mpsc::channel(1);
    let report = next(&mut reports).await?;
    let link = Arc::new(Link::new(connect, messages, snapshots, report, rules)?);
    peers.open(id, Arc::clone(&link));
    tracing::info!(member = %MemberId(id), address, "linked");
    let listen = async {
        loop {
            // The usual explanations are those of a connection that never worked.
            let report =
                next(&mut reports).await.map_err(|status| match why_unreachable(&status) {
                    Some(_) => Status::unavailable("the connection broke"),
                    None => status,
                })?;
            link.clock.record(report.clock_ms);
            *link.report.lock() = report;
        }
    };
    let send_snapshots = async {
        let mut waiting = Waiting::logged(format!("{address} to take a snapshot")).at_once();
        while let Some((index, message)) = asked.recv().await {
            node.report_snapshot(
                id,
                send_snapshot(node, &link, index, message, &mut waiting).await,
            );
        }
    };
    tokio::select! {
        failed = listen => failed,
        () = send_snapshots => Err(Status::unavailable("the link was closed")),
    }
}

async fn next(reports: &mut Streaming<v1::MemberReport>) -> Result<v1::MemberReport, Status> {
    let report = timeout(SILENCE_MAX, reports.message()).await.map_err(|_| silent())??;
    report.ok_or_else(|| Status::unavailable("it has closed the link"))
}

fn silent() -> Status {
    Status::unavailable(format!("no answer within {} s", SILENCE_MAX.as_secs()))
}
