//! Logins of this user: `fleetune login` writes one, and a coordinator on this machine another.

use std::env;
use std::path::{Path, PathBuf};

use fleetune_proto::Login;
use fleetune_proto::client::{AddressBook, split_addresses};
use fleetune_proto::tls::Token;

use super::folders::{SERVICE_FOLDER, config_folder, data_folder};
use super::links::secured_coordinators;
use crate::Failure;

/// Environment variable with a user's token, for scripts.
const TOKEN: &str = "FLEETUNE_TOKEN";

/// Known credentials of this user.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    pub(crate) token: Option<Token>,
    /// The preferred login is first.
    pub(crate) logins: Vec<(Login, Origin)>,
    /// Learned addresses; absent for a user without a home folder.
    pub(crate) book: Option<AddressBook>,
}

/// Writer of a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// `fleetune login`.
    User,
    /// The coordinator with this data folder, for its admin.
    Coordinator(PathBuf),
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
        let usual = data_folder("coordinator").into_iter().chain([SERVICE_FOLDER.into()]);
        let coordinators = secured_coordinators()?.into_iter().chain(usual);
        let coordinators = coordinators.map(|folder| (folder.clone(), Origin::Coordinator(folder)));
        let own = config_folder().into_iter().map(|folder| (folder, Origin::User));
        let mut logins = Vec::new();
        for (folder, origin) in own.chain(coordinators) {
            let path = Login::path_in(&folder);
            let login = Login::read(&path).map_err(|error| Failure::io(&path, &error))?;
            logins.extend(login.map(|login| (login, origin)));
        }
        let book = config_folder().ok().map(|folder| AddressBook::in_folder(&folder));
        Ok(Self { token, logins, book })
    }
}

/// Returns whether two lists of addresses share a host and port. An address with `http://` is never
/// that of a login.
pub(crate) fn same_server(login: &str, address: &str) -> bool {
    let plain =
        |address: &str| address.trim_start_matches("https://").trim_end_matches('/').to_owned();
    let mut secured = split_addresses(address).filter(|address| !address.starts_with("http://"));
    secured.any(|address| split_addresses(login).any(|login| plain(login) == plain(address)))
}

/// Returns the login that a coordinator wrote to its data folder.
pub(crate) fn login_of(folder: &Path) -> Result<Login, Failure> {
    let path = Login::path_in(folder);
    let login = Login::read(&path).map_err(|error| Failure::io(&path, &error))?;
    login.ok_or_else(|| Failure::new("io", format!("{}: cannot be read", path.display())))
}
