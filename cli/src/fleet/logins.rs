//! Logins of this user: `fleetune login` writes one, and a coordinator on this machine another.

use std::env;
use std::path::Path;

use fleetune_proto::Login;
use fleetune_proto::tls::Token;

use super::folders::{SERVICE_FOLDER, config_folder, data_folder};
use crate::Failure;

/// Environment variable with a user's token, for scripts.
const TOKEN: &str = "FLEETUNE_TOKEN";

/// Known credentials of this user.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    pub(crate) token: Option<Token>,
    /// The preferred login is first.
    pub(crate) logins: Vec<Login>,
}

impl Logins {
    /// Reads the environment and the login files.
    pub(crate) fn read() -> Result<Self, Failure> {
        let token = match env::var(TOKEN) {
            Ok(text) if !text.is_empty() => Some(text.parse().map_err(|error| {
                Failure::new("usage", format!("the environment variable {TOKEN}: {error}"))
            })?),
            _ => None,
        };
        let folders =
            [config_folder().ok(), data_folder("coordinator").ok(), Some(SERVICE_FOLDER.into())];
        let mut logins = Vec::new();
        for folder in folders.into_iter().flatten() {
            let path = Login::path_in(&folder);
            logins.extend(Login::read(&path).map_err(|error| Failure::io(&path, &error))?);
        }
        Ok(Self { token, logins })
    }
}

/// Returns whether two addresses have the same host and port. An address with `http://` is never
/// that of a login.
pub(crate) fn same_server(login: &str, address: &str) -> bool {
    let plain =
        |address: &str| address.trim_start_matches("https://").trim_end_matches('/').to_owned();
    !address.starts_with("http://") && plain(login) == plain(address)
}

/// Returns the login that a coordinator wrote to its data folder.
pub(crate) fn login_of(folder: &Path) -> Result<Login, Failure> {
    let path = Login::path_in(folder);
    let login = Login::read(&path).map_err(|error| Failure::io(&path, &error))?;
    login.ok_or_else(|| Failure::new("io", format!("{}: cannot be read", path.display())))
}
