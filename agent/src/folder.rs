//! Data folder of the agent, with its lock, its key and the attempts of earlier runs.
//!
//! ```text
//!   agent.lock          locked while an agent runs
//!   agent.key           proves ownership of the agent's name after a restart
//!   fleet.json          certificate for a fleet with TLS (`crate::membership`)
//!   coordinators.json   learned addresses of a fleet with several coordinators
//!   roster.json         names of the agents, for commands of their owner (`crate::roster`)
//!   history.json        state of the fleet that the attempts come from (`crate::history`)
//!   set-aside/          output of attempts that a recovered or restored fleet has lost
//!   gpus/1/             folder of the agent for GPU 1 of a workstation (`crate::workstation`)
//!   blobs/              inputs, by hash (`crate::cache`)
//!   cuda-cache/         kernels that NVIDIA's driver has compiled (`crate::compile_cache`)
//!   attempts/7-2/       one attempt (`crate::runner::Workspace`)
//! ```

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fleetune_blobs::private_folder::create_data_folder;
use fleetune_blobs::{AtomicFile, create_private};
use fleetune_system::boot_id;
use tracing::{info, warn};
use uuid::Uuid;

use crate::AgentError;
use crate::attempt::AttemptId;
use crate::runner::Workspace;

/// Data folder, locked by this process.
#[derive(Debug)]
pub(crate) struct DataFolder {
    root: PathBuf,
    lock: File,
}

impl Drop for DataFolder {
    fn drop(&mut self) {
        // A child that another thread has just forked shares the lock, so closing would not end it.
        if let Err(error) = self.lock.unlock() {
            warn!("cannot unlock {}: {error}", self.root.display());
        }
    }
}

/// Entries of a data folder, up to their first dot.
const ENTRIES: &str =
    "agent attempts blobs coordinators cuda-cache fleet gpus history paused roster set-aside";

impl DataFolder {
    /// Creates the folder if it is missing, and locks it.
    pub(crate) fn open(root: &Path) -> Result<Self, AgentError> {
        let names = Vec::from_iter(ENTRIES.split(' '));
        create_data_folder(root, &names).map_err(AgentError::io(root))?;
        let attempts = root.join("attempts");
        create_private(&attempts).map_err(AgentError::io(&attempts))?;
        // Trainers have another working directory, so paths must be absolute.
        let root = root.canonicalize().map_err(AgentError::io(root))?;
        let path = root.join("agent.lock");
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
        let lock = lock.map_err(AgentError::io(&path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { root, lock }),
            Err(TryLockError::WouldBlock) => Err(AgentError::Locked(root)),
            Err(TryLockError::Error(error)) => Err(AgentError::io(&path)(error)),
        }
    }

    /// Returns whether an agent runs on the folder `root`.
    pub(crate) fn is_in_use(root: &Path) -> Result<bool, AgentError> {
        match Self::open(root) {
            Err(AgentError::Locked(_)) => Ok(true),
            opened => opened.map(|_| false),
        }
    }

    /// Returns the agent's key, which is created at the first start.
    pub(crate) fn key(&self) -> Result<String, AgentError> {
        let path = self.root.join("agent.key");
        match fs::read_to_string(&path) {
            Ok(key) if !key.trim().is_empty() => return Ok(key.trim().to_owned()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(AgentError::io(&path)(error)),
        }
        let key = Uuid::new_v4().to_string();
        AtomicFile::new(&path).private().synced().write(&key).map_err(AgentError::io(&path))?;
        Ok(key)
    }

    /// Returns a number that identifies this folder on the machine since its last boot.
    ///
    /// Only one agent can lock the folder. An agent with the same number as an earlier one is
    /// therefore its successor. An agent with the same key and another number runs on a copy of the
    /// folder, or the machine was rebooted and the earlier agent has ended.
    pub(crate) fn instance(&self) -> Result<u64, AgentError> {
        let path = self.root.join("agent.lock");
        let lock = self.lock.metadata().map_err(AgentError::io(&path))?;
        // Without a boot ID, every start counts as a reboot.
        let boot = boot_id().unwrap_or_else(|_| Uuid::new_v4().to_string());
        let place = format!("{boot} {} {}", lock.dev(), lock.ino());
        let mut number = [0; 8];
        blake3::Hasher::new().update(place.as_bytes()).finalize_xof().fill(&mut number);
        Ok(u64::from_le_bytes(number))
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the folder of a workstation's agent.
    pub(crate) fn of_gpu(&self, label: &str) -> PathBuf {
        self.root.join("gpus").join(label)
    }

    /// Returns this folder and those of all agents that a workstation has had in it.
    pub(crate) fn agent_folders(&self) -> Result<Vec<PathBuf>, AgentError> {
        let (gpus, mut folders) = (self.of_gpu(""), vec![self.root.clone()]);
        match fs::read_dir(&gpus) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            entries => {
                for entry in entries.map_err(AgentError::io(&gpus))? {
                    folders.push(entry.map_err(AgentError::io(&gpus))?.path());
                }
            }
        }
        Ok(folders)
    }

    /// Returns the folder of the cache, and creates it if it is missing.
    pub(crate) fn blobs(&self) -> Result<PathBuf, AgentError> {
        let blobs = self.root.join("blobs");
        create_private(&blobs).map_err(AgentError::io(&blobs))?;
        Ok(blobs)
    }

    pub(crate) fn workspace(&self, id: AttemptId) -> Workspace {
        Workspace::at(self.attempts().join(id.to_string()))
    }

    fn attempts(&self) -> PathBuf {
        self.root.join("attempts")
    }

    /// Ends leftover trainers of an earlier run and removes the folders of attempts without a
    /// result. Returns the attempts whose results must still be delivered.
    pub(crate) fn sweep(&self) -> Result<Vec<AttemptId>, AgentError> {
        let attempts = self.attempts();
        let mut waiting = Vec::new();
        for entry in fs::read_dir(&attempts).map_err(AgentError::io(&attempts))? {
            let path = entry.map_err(AgentError::io(&attempts))?.path();
            let workspace = Workspace::at(path.clone());
            workspace.kill_leftover_trainer();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match name.parse::<AttemptId>() {
                Ok(id) if workspace.read_result().is_some() => {
                    info!("attempt {id}: its result must still be delivered");
                    waiting.push(id);
                }
                _ => {
                    info!("{name}: removed, its trainer ended with the agent");
                    if let Err(error) = workspace.remove() {
                        warn!("{}: {error}", path.display());
                    }
                }
            }
        }
        Ok(waiting)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_folder_has_one_agent_and_one_key() {
        let folder = tempfile::tempdir().unwrap();
        let first = DataFolder::open(folder.path()).unwrap();
        let error = DataFolder::open(folder.path()).unwrap_err();
        assert!(error.to_string().contains("another agent runs on this folder"), "{error}");
        let key = first.key().unwrap();
        assert_eq!(key.len(), 36);
        let mode = fs::metadata(folder.path().join("agent.key")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let instance = first.instance().unwrap();
        drop(first);
        let again = DataFolder::open(folder.path()).unwrap();
        assert_eq!((again.key().unwrap(), again.instance().unwrap()), (key, instance));
    }

    #[test]
    fn a_copy_of_a_folder_has_its_key_and_another_instance() {
        let (folder, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let first = DataFolder::open(folder.path()).unwrap();
        let key = first.key().unwrap();
        fs::copy(folder.path().join("agent.key"), copy.path().join("agent.key")).unwrap();
        let second = DataFolder::open(copy.path()).unwrap();
        assert_eq!(second.key().unwrap(), key);
        assert_ne!(second.instance().unwrap(), first.instance().unwrap());
    }

    #[test]
    fn only_results_survive_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataFolder::open(folder.path()).unwrap();
        for name in ["7-1", "8-2", "junk", "../x", "7-01"] {
            fs::create_dir_all(data.attempts().join(name)).unwrap();
        }
        let id = AttemptId::from_proto(8, 2);
        let result = crate::runner::WorkResult {
            checkpoint: None,
            kind: fleetune_shared::ArtifactKind::Adapter,
            summary: fleetune_shared::TrainSummary::default(),
        };
        data.workspace(id).write_result(&result).unwrap();
        assert_eq!(data.sweep().unwrap(), [id]);
        let left: Vec<_> = fs::read_dir(data.attempts()).unwrap().flatten().collect();
        assert_eq!(left.len(), 1);
    }
}
