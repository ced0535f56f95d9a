//! Login of the admin on the coordinator's own machine.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use fleetune_proto::Login;
use fleetune_proto::tls::{Token, TokenKind, hash_secret};
use fleetune_scheduler::state::{AccessChange, Command};
use fleetune_shared::{Role, UserName};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::security::Security;

/// Name of the user that the coordinator creates for the owner of its data folder.
const LOCAL_ADMIN: &str = "local-admin";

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
