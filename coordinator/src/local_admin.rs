//! Access at the start of a coordinator: its authority, and the admin on its own machine.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use fleetune_proto::Login;
use fleetune_proto::tls::{Token, TokenKind, hash_secret};
use fleetune_scheduler::state::{AccessChange, Command};
use fleetune_shared::{Role, UserName};

use crate::audit::AuditLine;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::security::Security;

/// Name of the user that the coordinator creates for the owner of its data folder.
const LOCAL_ADMIN: &str = "local-admin";

/// Records the certificate authority. A new one ends all access: tokens name the old one, but their
/// secrets and the keys of agents would still be accepted.
pub(crate) async fn record_authority(
    coordinator: &Coordinator,
    security: &Security,
) -> Result<(), Error> {
    let fingerprint = security.authority.fingerprint().to_string();
    let replaces = match coordinator.state(|state| state.access().authority().map(str::to_owned)) {
        Some(known) if known == fingerprint => return Ok(()),
        Some(_) => true,
        None => security.authority.is_new(),
    };
    let now_ms = coordinator.clock.now_ms();
    if replaces && coordinator.state(|state| state.access().users().next().is_some()) {
        tracing::warn!("the certificate authority is new: admit all users and agents again");
        let (who, action) = (format!("user {LOCAL_ADMIN}"), "replace authority");
        let subject = fingerprint.clone();
        let line = AuditLine { at_ms: now_ms, who, action, subject, error: None, from: None };
        security.record(LOCAL_ADMIN, line, Instant::now());
    }
    let change = AccessChange::SetAuthority { fingerprint, replaces };
    coordinator.propose(&Command::Access { change, now_ms }).await.map(drop)
}

/// Writes the login of an admin to the data folder. Users who can read the folder control the
/// fleet from this machine.
pub(crate) async fn create_local_admin(
    coordinator: &Coordinator,
    security: &Security,
    address: SocketAddr,
) -> Result<(), Error> {
    let name: UserName =
        LOCAL_ADMIN.parse().map_err(|error| Error::Internal(format!("{error}")))?;
    let token = Token::new(TokenKind::User, security.authority.fingerprint());
    let token_hash = hash_secret(&token.secret);
    let login = Login::for_server(address, token);
    let written = login.write(&Login::path_in(&coordinator.folder));
    written.map_err(|error| Error::Internal(format!("the login of the admin: {error}")))?;
    let change = AccessChange::SetUser { name, role: Role::Admin, token_hash };
    let now_ms = coordinator.clock.now_ms();
    coordinator.propose(&Command::Access { change, now_ms }).await.map(drop)
}

/// Removes the login of an earlier start, so that commands on this machine do not use it.
pub(crate) fn remove_local_admin(folder: &Path) {
    let _ = fs::remove_file(Login::path_in(folder));
}
