//! Links by which processes of this user find the data folders of running agents and coordinators.
//!
//! A link that a killed process left behind does no harm: it names a folder whose content is
//! verified, or credentials that the coordinator checks.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use fleetune_agent::{Roster, create_private};
use fleetune_coordinator::{Settings, is_isolated};
use fleetune_loopback::admits_own_account;
use fleetune_proto::client::split_addresses;
use fleetune_shared::AgentName;

use super::folders::{SERVICE_FOLDER, data_folder};
use crate::Failure;

/// Folder with a link for each coordinator, named by its port.
const COORDINATORS: &str = "links/coordinators";

/// Folder with a link for each process with agents, named as they are.
const AGENTS: &str = "links/agents";

/// Folder with a file for each coordinator with logins, which names its data folder. A stale one
/// would choose the fleet of a command, so it counts only while it is locked.
const SECURED: &str = "running";

/// Link that exists until this value is dropped.
pub(crate) struct FolderLink {
    path: PathBuf,
    target: PathBuf,
    /// Locked file in [`SECURED`].
    note: Option<(PathBuf, File)>,
}

impl FolderLink {
    /// Links the data folder of a coordinator. An isolated copy gets no link, so that it never
    /// becomes the fleet of a command that names none.
    pub(crate) fn of_coordinator(Settings { listen, data_dir, .. }: &Settings) -> Option<Self> {
        if is_isolated(data_dir).ok()? {
            return None;
        }
        let mut link = Self::create(COORDINATORS, &listen.port().to_string(), data_dir)?;
        let notes = data_folder(SECURED).ok()?;
        let write = || {
            let path = notes.join(std::process::id().to_string());
            let mut file = create_private(&notes).and_then(|()| File::create(&path))?;
            file.lock()?;
            file.write_all(link.target.as_os_str().as_bytes()).map(|()| (path, file))
        };
        link.note = if admits_own_account(listen.ip()) { None } else { write().ok() };
        Some(link)
    }

    /// Links the data folder of an agent or a workstation.
    pub(crate) fn of_agent(name: &AgentName, folder: &Path) -> Option<Self> {
        Self::create(AGENTS, name.as_str(), folder)
    }

    /// Returns `None` for a user without a writable home folder, such as that of a service.
    fn create(kind: &str, name: &str, folder: &Path) -> Option<Self> {
        let (links, target) = (data_folder(kind).ok()?, std::path::absolute(folder).ok()?);
        let path = links.join(name);
        let _ = fs::remove_file(&path);
        create_private(&links).and_then(|()| symlink(&target, &path)).ok()?;
        Some(Self { path, target, note: None })
    }
}

impl Drop for FolderLink {
    fn drop(&mut self) {
        if let Some((path, _)) = &self.note {
            let _ = fs::remove_file(path);
        }
        if fs::read_link(&self.path).is_ok_and(|target| target == self.target) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns the link that a coordinator at `address` has if this user runs it on this machine. Of
/// several addresses, the first with a link counts.
pub(crate) fn coordinator_folder(address: &str) -> Option<PathBuf> {
    let link = |address: &str| {
        let port: u16 = address.trim_end_matches('/').rsplit_once(':')?.1.parse().ok()?;
        Some(data_folder(COORDINATORS).ok()?.join(port.to_string()))
    };
    split_addresses(address).filter_map(link).min_by_key(|link| !link.exists())
}

/// Returns the agents on this machine whose folders this user can read, also those of services.
pub(crate) fn local_rosters() -> Result<Vec<Roster>, Failure> {
    let folders = linked_folders(&[AGENTS])?;
    let rosters = folders.iter().filter_map(|folder| Roster::read(folder).transpose());
    rosters.collect::<Result<_, _>>().map_err(|error| Failure::new("io", error.to_string()))
}

/// Returns the data folders of this user's agents and coordinators, and those of services.
pub(crate) fn local_folders() -> Result<Vec<PathBuf>, Failure> {
    linked_folders(&[COORDINATORS, AGENTS])
}

fn linked_folders(kinds: &[&str]) -> Result<Vec<PathBuf>, Failure> {
    let services = Path::new(SERVICE_FOLDER).parent().map(Path::to_owned);
    entries(kinds.iter().filter_map(|kind| data_folder(kind).ok()).chain(services))
}

/// Returns the data folders of this user's running coordinators with logins.
pub(super) fn secured_coordinators() -> Result<Vec<PathBuf>, Failure> {
    let mut folders = Vec::new();
    for path in entries(data_folder(SECURED))? {
        let Some(file) = if_visible(&path, File::open(&path))? else { continue };
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            folders.extend(
                if_visible(&path, fs::read(&path))?.map(OsString::from_vec).map(PathBuf::from),
            );
        }
    }
    folders.sort();
    Ok(folders)
}

fn entries(parents: impl IntoIterator<Item = PathBuf>) -> Result<Vec<PathBuf>, Failure> {
    let mut paths = Vec::new();
    for parent in parents {
        for entry in if_visible(&parent, fs::read_dir(&parent))?.into_iter().flatten() {
            paths.push(entry.map_err(|error| Failure::io(&parent, &error))?.path());
        }
    }
    Ok(paths)
}

/// Returns `None` for a path that is missing or belongs to another user.
fn if_visible<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, Failure> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
            Ok(None)
        }
        result => result.map(Some).map_err(|error| Failure::io(path, &error)),
    }
}
