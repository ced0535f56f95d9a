//! Access at the start of a coordinator: its authority, and the admin on its own machine.

use std::fs;
use std::io::{
    self,
    ErrorKind::{InvalidData, UnexpectedEof},
};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use fleetune_proto::Login;
use fleetune_proto::members::MemberId;
use fleetune_proto::tls::{Token, TokenKind, hash_secret};
use fleetune_scheduler::state::{AccessChange, Command, SecretHash, State};
use fleetune_shared::{Role, UserName};

use crate::audit::AuditLine;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::raft::Members;
use crate::security::Security;

/// Name of the user that the first coordinator creates for the owner of its data folder. Those of
/// later members end with their ids.
const LOCAL_ADMIN: &str = "local-admin";

/// Records the certificate authority. A new one ends all access: tokens name the old one, but their
/// secrets and the keys of agents would still be accepted.
pub(crate) async fn record_authority(coordinator: &Coordinator) -> Result<(), Error> {
    let security = &coordinator.security;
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

/// Why a member cannot serve the fleet's tokens.
pub(crate) const OTHER_AUTHORITY: &str = "the certificate authority is not the fleet's; copy \
    authority.pem and authority.key from another coordinator";

/// Records the certificate authority of a fleet on loopback, before its first token.
pub(crate) async fn begin_logins(coordinator: &Coordinator) -> Result<(), Error> {
    let fingerprint = coordinator.security.authority.fingerprint().to_string();
    match coordinator.state(|state| state.access().authority().map(|it| it == fingerprint)) {
        Some(true) => Ok(()),
        Some(false) => Err(Error::Invalid(OTHER_AUTHORITY.into())),
        None => {
            let change = AccessChange::SetAuthority { fingerprint, replaces: false };
            coordinator.change_access(change).await
        }
    }
}

/// Returns whether a fleet has run with a token for the owner of a data folder, as it does if other
/// machines can reach it.
pub(crate) fn has_local_admin(state: &State) -> bool {
    state.access().users().any(|(name, _)| is_local_admin(name.as_str()))
}

/// Returns the name of the admin on a member's machine.
fn admin_name(members: &Members, id: u64) -> String {
    match id == members.founder() {
        true => LOCAL_ADMIN.into(),
        false => format!("{LOCAL_ADMIN}-{}", MemberId(id)),
    }
}

/// Returns whether a user stands for the owner of a member's data folder.
pub(crate) fn is_local_admin(name: &str) -> bool {
    name == LOCAL_ADMIN || later_member_of(name).is_some()
}

/// Returns the member whose admin has this name, unless that is the founder.
fn later_member_of(name: &str) -> Option<u64> {
    let id = name.strip_prefix(LOCAL_ADMIN)?.strip_prefix('-').filter(|id| id.len() == 16)?;
    id.parse().ok().map(|MemberId(id)| id)
}

/// Writes the login of an admin to the data folder, and returns the hash of its new token. Users
/// who can read the folder control the fleet from this machine.
pub(crate) fn write_login(
    folder: &Path,
    security: &Security,
    address: SocketAddr,
) -> Result<SecretHash, Error> {
    let token = Token::new(TokenKind::User, security.authority.fingerprint());
    let token_hash = hash_secret(&token.secret);
    let written = Login::for_server(address, token).write(&Login::path_in(folder));
    written.map(|()| token_hash).map_err(login_error)
}

/// Returns whether the data folder has a valid login of this member's admin at `address`.
pub(crate) fn has_login(coordinator: &Coordinator, address: SocketAddr) -> Result<bool, Error> {
    let login = match Login::read(&Login::path_in(&coordinator.folder)) {
        // A new login replaces a damaged one.
        Err(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => None,
        login => login.map_err(login_error)?,
    };
    let Some(login) = login else { return Ok(false) };
    let name = admin_name(&coordinator.node.status().members, coordinator.node.id());
    let is_valid = coordinator.state(|state| {
        let user = state.access().user_of(&hash_secret(&login.token.secret));
        user.is_some_and(|(user, _)| user.as_str() == name)
    });
    Ok(is_valid && login.address == Login::for_server(address, login.token.clone()).address)
}

fn login_error(error: io::Error) -> Error {
    Error::Internal(format!("the login of the admin: {error}"))
}

/// Gives the admin on the machine of the member `id` a new token.
pub(crate) async fn set_admin(
    coordinator: &Coordinator,
    id: u64,
    token_hash: SecretHash,
) -> Result<(), Error> {
    let name = admin_name(&coordinator.node.status().members, id).parse::<UserName>();
    let name = name.map_err(|error| Error::Internal(error.to_string()))?;
    coordinator.change_access(AccessChange::SetUser { name, role: Role::Admin, token_hash }).await
}

/// Revokes the admins of machines that are no members any more.
pub(crate) async fn revoke_former_admins(coordinator: &Coordinator) -> Result<(), Error> {
    // The state is read first: a member is added before its admin is.
    let fleet = coordinator.node.state();
    let members = coordinator.node.status().members;
    let member_of = |name: &str| match name {
        LOCAL_ADMIN => Some(members.founder()),
        _ => later_member_of(name),
    };
    for (name, _) in fleet.state.access().users() {
        if member_of(name.as_str()).is_some_and(|id| members.get(id).is_none()) {
            coordinator.change_access(AccessChange::RevokeUser { name: name.clone() }).await?;
        }
    }
    Ok(())
}

/// Removes the login of an earlier start, so that commands on this machine do not use it.
pub(crate) fn remove_local_admin(folder: &Path) {
    let _ = fs::remove_file(Login::path_in(folder));
}
