//! Links by which processes of this user find the data folders of running agents and coordinators.
//!
//! A link that a killed process left behind does no harm: it names a folder whose content is
//! verified, or credentials that the coordinator checks.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use fleetune_agent::{Roster, create_private};
use fleetune_proto::client::split_addresses;
use fleetune_shared::AgentName;

use super::folders::{SERVICE_FOLDER, data_folder};
use crate::Failure;

/// Folder with a link for each coordinator, named by its port.
const COORDINATORS: &str = "links/coordinators";

/// Folder with a link for each process with agents, named as they are.
const AGENTS: &str = "links/agents";

/// Link that exists until this value is dropped.
pub(crate) struct FolderLink {
    path: PathBuf,
    target: PathBuf,
}

impl FolderLink {
    /// Links the data folder of the coordinator on `port`.
    pub(crate) fn of_coordinator(port: u16, folder: &Path) -> Option<Self> {
        Self::create(COORDINATORS, &port.to_string(), folder)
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
        Some(Self { path, target })
    }
}

impl Drop for FolderLink {
    fn drop(&mut self) {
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
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    let services = Path::new(SERVICE_FOLDER).parent().map(Path::to_owned);
    let mut rosters = Vec::new();
    for parent in data_folder(AGENTS).ok().into_iter().chain(services) {
        let entries = match fs::read_dir(&parent) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
                continue;
            }
            entries => entries.map_err(|error| Failure::io(&parent, &error))?,
        };
        for entry in entries {
            let folder = entry.map_err(|error| Failure::io(&parent, &error))?.path();
            rosters.extend(
                Roster::read(&folder).map_err(|error| Failure::new("io", error.to_string()))?,
            );
        }
    }
    Ok(rosters)
}
