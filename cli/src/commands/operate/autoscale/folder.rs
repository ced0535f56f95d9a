//! The autoscaler's folder: its lock, its memory, the batch script and a link to this program.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::PathBuf;

use fleetune_agent::{AtomicFile, create_private};

use super::policy::Memory;
use crate::Failure;

pub(super) struct Folder(pub(super) PathBuf);

impl Folder {
    pub(super) fn script(&self) -> PathBuf {
        self.0.join("slurm-agent.sbatch")
    }

    /// Returns the folder in which `fleetune` is this program, whatever the name of its file.
    pub(super) fn programs(&self) -> PathBuf {
        self.0.join("bin")
    }

    fn state(&self) -> PathBuf {
        self.0.join("state.json")
    }

    /// Keeps other copies of the autoscaler out until the file is dropped.
    pub(super) fn lock(&self) -> Result<File, Failure> {
        let path = self.0.join("lock");
        let opened = create_private(&self.0)
            .and_then(|()| fs::create_dir_all(self.programs()))
            .and_then(|()| File::create(&path));
        let file = opened.map_err(|error| Failure::io(&path, &error))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => {
                let message = format!("another `fleetune autoscale` holds {}", path.display());
                Err(Failure::new("refused", message)
                    .hint("end it, or give this one its own --name and allocations"))
            }
            Err(TryLockError::Error(error)) => Err(Failure::io(&path, &error)),
        }
    }

    /// Writes the script and the link. It needs the lock.
    pub(super) fn install(&self, script: &[u8]) -> Result<(), Failure> {
        let path = self.script();
        AtomicFile::new(&path).write(script).map_err(|error| Failure::io(&path, &error))?;
        let link = self.programs().join("fleetune");
        let point = || -> std::io::Result<()> {
            let program = std::env::current_exe()?;
            if fs::read_link(&link).is_ok_and(|target| target == program) {
                return Ok(());
            }
            if link.is_symlink() {
                fs::remove_file(&link)?;
            }
            std::os::unix::fs::symlink(program, &link)
        };
        point().map_err(|error| Failure::io(&link, &error))
    }

    pub(super) fn read(&self) -> Result<Memory, Failure> {
        let path = self.state();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                Failure::new("io", format!("{}: {error}", path.display()))
                    .hint("delete the file; the allocations are found again by their names")
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Memory::default()),
            Err(error) => Err(Failure::io(&path, &error)),
        }
    }

    /// Replaces the memory. It needs the lock.
    pub(super) fn write(&self, memory: &Memory) -> Result<(), Failure> {
        let path = self.state();
        let text = format!("{:#}\n", serde_json::json!(memory));
        AtomicFile::new(&path).synced().write(text).map_err(|error| Failure::io(&path, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_copy_runs_at_a_time_and_a_damaged_memory_is_no_empty_one() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder(root.path().join("autoscale"));
        let _lock = folder.lock().unwrap();
        assert!(folder.lock().is_err());
        let mut memory = folder.read().unwrap();
        memory.begin_submission("a", 1);
        folder.write(&memory).unwrap();
        assert_eq!(folder.read().unwrap(), memory);
        fs::write(folder.state(), "{").unwrap();
        assert!(folder.read().is_err());
    }
}
