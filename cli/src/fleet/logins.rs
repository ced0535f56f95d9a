//! Logins of this user: `fleetune login` writes one, and a coordinator on this machine another.

use std::env;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use fleetune_agent::create_private;
use fleetune_coordinator::Settings;
use fleetune_proto::Login;
use fleetune_proto::client::{AddressBook, split_addresses};
use fleetune_proto::tls::Token;

use super::folders::{SERVICE_FOLDER, config_folder, data_folder};
use crate::Failure;

/// Folder with a file for each running coordinator of this user, which names its data folder.
const RUNNING: &str = "running";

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

/// Note that lets commands of this user find the data folder of a coordinator. It counts while its
/// file is locked, so also a killed coordinator leaves none.
pub(crate) struct RunningCoordinator {
    path: PathBuf,
    _lock: File,
}

impl RunningCoordinator {
    /// Writes the note. Returns `None` for a coordinator without tokens, and for a user without a
    /// writable home folder, such as that of a service.
    pub(crate) fn announce(settings: &Settings) -> Option<Self> {
        let folder = (!settings.listen.ip().is_loopback()).then_some(&settings.data_dir)?;
        let path = data_folder(RUNNING).ok()?.join(std::process::id().to_string());
        let write = || {
            path.parent().map_or(Ok(()), create_private)?;
            let mut file = File::create(&path)?;
            file.lock()?;
            file.write_all(std::path::absolute(folder)?.as_os_str().as_bytes())?;
            Ok::<_, io::Error>(file)
        };
        write().ok().map(|_lock| Self { path, _lock })
    }

    /// Returns the data folders of all running coordinators.
    fn folders() -> Result<Vec<PathBuf>, Failure> {
        let Ok(notes) = data_folder(RUNNING) else { return Ok(Vec::new()) };
        let read = || {
            let mut folders = Vec::new();
            for entry in fs::read_dir(&notes)? {
                let (mut file, mut name) = (File::open(entry?.path())?, Vec::new());
                if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
                    file.read_to_end(&mut name)?;
                    folders.push(PathBuf::from(std::ffi::OsString::from_vec(name)));
                }
            }
            folders.sort();
            Ok::<_, io::Error>(folders)
        };
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        match read() {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
                Ok(Vec::new())
            }
            folders => folders.map_err(|error| Failure::io(&notes, &error)),
        }
    }
}

impl Drop for RunningCoordinator {
    fn drop(&mut self) {
        // Without its lock, a file that stays is ignored.
        let _ = fs::remove_file(&self.path);
    }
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
        let coordinators = RunningCoordinator::folders()?.into_iter().chain(usual);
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
