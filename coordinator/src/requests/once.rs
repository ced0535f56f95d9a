//! Changes that are applied once, however often their request arrives.
//!
//! A client that gets no reply cannot know whether its change is in the log, so it sends the request
//! again with the same id. The log records the id with the change, and so every later leader knows it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_proto::tls::{Token, TokenKind};
use fleetune_scheduler::state::{Command, Entry, Receipt};
use fleetune_shared::Removal;

use super::caller::Caller;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::raft::ProposeError;
use crate::replication::Removed;
use crate::security::Security;

/// Returns the receipt if an earlier attempt of the caller's request was applied.
pub(crate) fn receipt(coordinator: &Coordinator, caller: &Caller) -> Option<Receipt> {
    let key = caller.request_key()?;
    coordinator.state(|state| state.receipt(&key).cloned())
}

/// Replicates the change of a request. Succeeds without a change if the request was applied before.
pub(crate) async fn propose(
    coordinator: &Coordinator,
    caller: &Caller,
    command: Command,
) -> Result<(), Error> {
    propose_entry(coordinator, caller, coordinator.entry(command), None).await
}

/// Time that a removal waits for space in the log after files were deleted from a full disk.
const SPACE_WITHIN: Duration = Duration::from_secs(5);

/// Replicates the `entry` of a removal, also on a full disk, and keeps the `reply` for later attempts.
pub(crate) async fn propose_removal(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    entry: impl Fn() -> Entry,
    (removed, reply): (Removed, &Removal),
) -> Result<(), Error> {
    // The log needs space for the entry. Other members keep their copies until it is applied.
    if coordinator.require_disk_space(0).is_err()
        && let Err(error) = coordinator.sweep_blobs(removed).await
    {
        tracing::warn!(%error, "cannot free the space of the files");
    }
    let give_up_at = Instant::now() + SPACE_WITHIN;
    loop {
        match propose_entry(coordinator, caller, entry(), Some(reply.clone())).await {
            // The log detects free space only after a delay.
            Err(Error::Propose(ProposeError::DiskFull)) if Instant::now() < give_up_at => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            outcome => return outcome,
        }
    }
}

/// Replicates the entry of a request, with the reply to a removal if it is one.
async fn propose_entry(
    coordinator: &Coordinator,
    caller: &Caller,
    entry: Entry,
    removal: Option<Removal>,
) -> Result<(), Error> {
    if caller.knows_lost_change {
        let why = "the fleet has lost your last change, so this one is not made; check your jobs \
            with `fleetune job list --all`, and then repeat the command";
        return Err(Error::Invalid(why.into()));
    }
    let receipt = caller.request_key().map(|key| Receipt::new(key, removal));
    coordinator.propose_entry(&entry.once(receipt)).await.map(drop)
}

/// Returns a new token. All attempts of a request get the same one, on any member: its secret is a
/// hash of the request's id and the authority's private key.
pub(crate) fn token(security: &Security, caller: &Caller, kind: TokenKind) -> Token {
    let token = Token::new(kind, security.authority.fingerprint());
    let Some(request) = caller.request_hash() else { return token };
    let (_, private_key) = security.authority.export();
    let key = blake3::derive_key("fleetune token of a request", private_key.as_bytes());
    let hash = blake3::keyed_hash(&key, request.as_bytes()).to_hex();
    Token { secret: hash[..token.secret.len()].to_owned(), ..token }
}
