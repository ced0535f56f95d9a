//! Changes that are applied once, however often their request arrives.
//!
//! A client that gets no reply cannot know whether its change is in the log, so it sends the request
//! again with the same id. The log records the id with the change, and so every later leader knows it.

use fleetune_proto::tls::{Token, TokenKind};
use fleetune_scheduler::internal::Operation;
use fleetune_scheduler::state::{Command, Entry, Receipt};
use fleetune_shared::Removal;

use super::caller::Caller;
use crate::coordinator::Coordinator;
use crate::error::Error;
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
    propose_removal(coordinator, caller, command, None).await
}

/// Does the same, and keeps the reply to a removal for later attempts.
pub(crate) async fn propose_removal(
    coordinator: &Coordinator,
    caller: &Caller,
    command: Command,
    removal: Option<Removal>,
) -> Result<(), Error> {
    propose_entry(coordinator, caller, coordinator.entry(command), removal).await
}

/// Replicates the operation of a request, as [`propose`] does a command.
pub(crate) async fn operate(
    coordinator: &Coordinator,
    caller: &Caller,
    operation: Operation,
) -> Result<(), Error> {
    propose_entry(coordinator, caller, coordinator.operation_entry(operation), None).await
}

/// Does the same for an entry that is decided already, with the reply to a removal if it is one.
pub(crate) async fn propose_entry(
    coordinator: &Coordinator,
    caller: &Caller,
    entry: Entry,
    removal: Option<Removal>,
) -> Result<(), Error> {
    if caller.knows_lost_change {
        let why = "the fleet has lost your last change, so this one is not made; check your jobs \
            with `fleetune jobs --all`, and then repeat the command";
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
