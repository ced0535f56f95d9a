//! First start of a coordinator that joins a fleet.
//!
//! ```text
//!   `joining` (the new id) ▸ request ▸ authority ▸ mark ▸ `joining` deleted ▸ empty log
//! ```
//!
//! An interrupted request is repeated with the same id, for which its token stays valid. The id is
//! forgotten before its log exists, so no id ever votes with two logs.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use fleetune_loopback::admits_own_account;
use fleetune_proto::client::host_and_port;
use fleetune_proto::members::MemberId;
use fleetune_proto::tls::{Authority, Credentials, Proof, TokenKind};
use fleetune_proto::{Client, ClientError, ErrorCode, uses_tls, v1};

use super::address::own_address;
use super::error::Fault;
use super::folder::new_id;
use crate::cluster::to_message;
use crate::fleet_state::own_profile;
use crate::raft::storage::{Database, Identity, Log, StoredSnapshot};
use crate::recovery::Mark;
use crate::{Join, Settings, history};

/// Time for which a fleet that does not answer is asked again. Its machines may start together.
const RETRY_FOR: Duration = Duration::from_secs(20);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Joins a fleet as a learner. Returns an empty log, which the leader fills.
pub(super) async fn join(
    settings: &Settings,
    join: &Join,
    bound: SocketAddr,
    empty: Database,
) -> Result<Log<Database>, Fault> {
    let folder = &settings.data_dir;
    Mark::note_unknown(folder).map_err(Fault::io("write to", folder))?;
    let files = Mark::read(folder).filter(|_| Mark::has_files(folder));
    let pending = folder.join("joining");
    let id = pending_id(&pending).map_err(Fault::io("write", &pending))?;
    let cluster = files.map(|mark| mark.cluster).unwrap_or_default();
    let reply = request(settings, join, bound, Identity { cluster, node: id }).await?;
    if !reply.authority_key.is_empty() {
        Authority::install(folder, &reply.authority_certificate, &reply.authority_key)?;
    }
    Mark::of_newcomer(reply.cluster.clone())
        .write(folder)
        .map_err(Fault::io("write to", folder))?;
    let identity = Identity { cluster: reply.cluster, node: id };
    fs::remove_file(&pending).map_err(Fault::io("remove", &pending))?;
    sync(folder).map_err(Fault::io("sync", folder))?;
    let log = Log::create(empty, identity, StoredSnapshot::default())?;
    tracing::info!(member = %MemberId(id), "has joined as a learner; it votes once it has all jobs and files");
    Ok(log)
}

/// Repeats the join of a learner that no leader has reached yet, because its address may have been
/// wrong. It knows no member that it could tell otherwise.
pub(super) async fn join_again(
    settings: &Settings,
    bound: SocketAddr,
    last_entry: u64,
    identity: Identity,
) {
    if let Some(join) = settings.join.as_ref().filter(|_| last_entry == 0)
        && let Err(error) = request(settings, join, bound, identity).await
    {
        tracing::warn!(%error, "waits for the leader at the address of its first join");
    }
}

/// Asks the fleet to add a node. Its cluster is empty unless its folder has files of one.
async fn request(
    settings: &Settings,
    join: &Join,
    bound: SocketAddr,
    Identity { cluster, node: id }: Identity,
) -> Result<v1::JoinClusterReply, Fault> {
    let failed = |why: String| Fault::Join { address: join.address.clone(), why };
    check_token(join, bound).map_err(|why| failed(why.into()))?;
    let address = own_address(settings, bound, None).await?;
    if join.address.split(',').all(|other| host_and_port(other) == host_and_port(&address)) {
        let why = "that is this coordinator's own address; give that of a running one";
        return Err(failed(why.into()));
    }
    let files = Mark::read(&settings.data_dir).filter(|mark| mark.cluster == cluster);
    let request = v1::JoinClusterRequest {
        id,
        profile: Some(to_message(own_profile(address))),
        token: join.token.as_ref().map(|token| token.secret.clone()).unwrap_or_default(),
        reached_at: String::new(),
        point: files.map(|mark| history::to_wire(mark.point)),
        cluster,
    };
    ask(join, request).await.map_err(|error| failed(error.message))
}

/// Returns why the token does not fit the addresses, if it does not.
fn check_token(join: &Join, bound: SocketAddr) -> Result<(), &'static str> {
    match (join.token.as_ref().map(|token| token.kind), admits_own_account(bound.ip())) {
        (Some(TokenKind::Coordinator), false) => Ok(()),
        (None, true) if !uses_tls(&join.address) => Ok(()),
        (Some(TokenKind::Coordinator), true) => {
            Err("the other coordinators must reach this one; add --listen 0.0.0.0:7070")
        }
        (Some(_), _) => Err(
            "this token is for a user or an agent; `fleetune token create --member` prints the right one",
        ),
        (None, _) => Err(
            "only coordinators that all listen on loopback join without a token; `fleetune token create --member` prints one",
        ),
    }
}

/// Returns the id of an interrupted join, or else stores a new one.
fn pending_id(path: &Path) -> std::io::Result<u64> {
    match fs::read_to_string(path) {
        // A shorter text was cut before its request was sent.
        Ok(text) if text.len() == 16 => {
            if let Ok(MemberId(id)) = text.parse() {
                return Ok(id);
            }
        }
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let id = new_id();
    fs::write(path, MemberId(id).to_string())?;
    sync(path).map(|()| id)
}

fn sync(path: &Path) -> std::io::Result<()> {
    File::open(path)?.sync_all()
}

async fn ask(
    join: &Join,
    mut request: v1::JoinClusterRequest,
) -> Result<v1::JoinClusterReply, ClientError> {
    let client = match &join.token {
        Some(token) => {
            let credentials = Credentials { authority: token.authority, proof: Proof::None };
            Client::connect_with(&join.address, credentials)?
        }
        None => Client::connect(&join.address)?,
    };
    request.reached_at = client.address().trim_end_matches('/').to_owned();
    let started = Instant::now();
    let mut waiting = client.waiting_for("admission to the fleet").at_once();
    loop {
        match client.join_cluster(&request).await {
            Err(error) if error.code == ErrorCode::Unavailable && started.elapsed() < RETRY_FOR => {
                waiting.pause(&error.message, RETRY_AFTER).await;
            }
            reply => return reply,
        }
    }
}
