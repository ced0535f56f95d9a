//! Folder of one attempt.
//!
//! ```text
//!   order.json              order for the trainer
//!   trainer.pid             process ID and start time of the trainer
//!   model/ data/ adapter/   inputs, links into the cache
//!   reward-models/          inputs too: a folder for each, and Python files
//!   sandbox-*/              files of a running Python reward
//!   adapters/               adapters that a server was asked for
//!   quantize/               inputs and result of the process that quantises the base
//!   checkpoint/             checkpoint to resume from
//!   cuda-cache/             the trainer's copy of the kernels that the driver has compiled
//!   out/                    written by the trainer: checkpoints, metrics, result
//!   outgoing/               checkpoints to upload, links into out/
//!   result.json             written after the trainer has finished; `out` contains the result
//! ```

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;
use std::{fs, io};

use fleetune_blobs::AtomicFile;
use fleetune_rewards::sandbox::remove_folder;
use fleetune_shared::{ArtifactKind, FileName, TrainSummary};
use fleetune_system::start_time;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::cache;

/// Result of a finished trainer. With the files in `out`, it is sufficient for the delivery, even
/// after a restart.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WorkResult {
    pub(crate) kind: ArtifactKind,
    pub(crate) summary: TrainSummary,
    /// Folder of the checkpoint in `out`, if the run has paused.
    #[serde(default)]
    pub(crate) checkpoint: Option<String>,
}

/// Folder of one attempt.
#[derive(Clone, Debug)]
pub(crate) struct Workspace {
    root: PathBuf,
}

impl Workspace {
    pub(crate) fn at(root: PathBuf) -> Self {
        Self { root }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn out(&self) -> PathBuf {
        self.path("out")
    }

    pub(crate) fn compile_cache(&self) -> PathBuf {
        self.path("cuda-cache")
    }

    /// Creates the folder with an empty `out`. Old content is removed.
    pub(crate) fn create(&self) -> io::Result<()> {
        self.remove()?;
        fs::create_dir_all(self.out())
    }

    /// Removes the folder, with whatever a sandbox has left in it.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let mut tries = 0;
        loop {
            match remove_folder(&self.root) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                // A process that was just killed may have created one more file.
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && tries < 5 => {
                    tries += 1;
                    thread::sleep(Duration::from_millis(5));
                }
                removed => return removed,
            }
        }
    }

    /// Links a checkpoint from `out` into `outgoing`, so that the trainer can delete its own files.
    /// Returns the new folder.
    pub(crate) fn stage_checkpoint(&self, checkpoint: &str) -> io::Result<PathBuf> {
        let from = self.checkpoint(checkpoint)?;
        let to = self.path("outgoing").join(checkpoint);
        let _ = fs::remove_dir_all(&to);
        for name in files_of(&from, FolderDepth::All)? {
            cache::link(&from.join(name.as_str()), &to.join(name.as_str()))?;
        }
        Ok(to)
    }

    /// Moves `out` to a new folder, or copies it if that is on another disk, as under Slurm.
    pub(crate) fn move_out(&self, to: &Path) -> io::Result<()> {
        let out = self.out();
        match fs::rename(&out, to) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            moved => return moved,
        }
        for name in files_of(&out, FolderDepth::All)? {
            match cache::link(&out.join(name.as_str()), &to.join(name.as_str())) {
                // The trainer may still run, and remove an old checkpoint.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                copied => copied?,
            }
        }
        Ok(())
    }

    /// Returns the path of a checkpoint in `out`.
    fn checkpoint(&self, name: &str) -> io::Result<PathBuf> {
        if name.contains('/') || FileName::try_from(name.to_owned()).is_err() {
            let name = name.escape_default();
            return Err(io::Error::other(format!("checkpoint `{name}`: not a folder name")));
        }
        Ok(self.out().join(name))
    }

    /// Returns the folder with the files of a result, and their names in it.
    pub(crate) fn result_files(&self, result: &WorkResult) -> io::Result<(PathBuf, Vec<FileName>)> {
        if let Some(checkpoint) = &result.checkpoint {
            let folder = self.checkpoint(checkpoint)?;
            let files = files_of(&folder, FolderDepth::All)?;
            return Ok((folder, files));
        }
        let mut files = files_of(&self.out(), FolderDepth::One)?;
        // Their content is sent as metrics and summary.
        files.retain(|name| !["metrics.jsonl", "report.json"].contains(&name.as_str()));
        Ok((self.out(), files))
    }

    pub(crate) fn read_result(&self) -> Option<WorkResult> {
        serde_json::from_slice(&fs::read(self.path("result.json")).ok()?).ok()
    }

    /// Marks `out` as containing the result. If this fails, the result is lost only if the agent
    /// restarts before the delivery.
    pub(crate) fn write_result(&self, result: &WorkResult) -> io::Result<()> {
        AtomicFile::new(&self.path("result.json")).synced().write(serde_json::to_vec(result)?)
    }

    /// Writes the process ID and start time of the trainer. The start time distinguishes it from a
    /// later process with the same ID.
    pub(crate) fn record_trainer_pid(&self, pid: u32) -> io::Result<()> {
        let started = start_time(pid).unwrap_or_default();
        fs::write(self.path("trainer.pid"), format!("{pid} {started}"))
    }

    /// Kills a trainer that still runs after the end of its agent. Normally the kernel has already
    /// ended it, but a job must never have two trainers.
    pub(crate) fn kill_leftover_trainer(&self) {
        let Ok(note) = fs::read_to_string(self.path("trainer.pid")) else { return };
        let mut words = note.split(' ');
        let pid = words.next().and_then(|word| word.parse::<u32>().ok());
        let started = words.next().and_then(|word| word.parse::<u64>().ok());
        let Some((pid, started)) = pid.zip(started) else { return };
        let lives = || start_time(pid) == Some(started);
        let Ok(number) = i32::try_from(pid) else { return };
        if lives() && number > 1 {
            warn!("trainer {pid} still ran without its agent: killed");
            let _ = kill(Pid::from_raw(number), Signal::SIGKILL);
        }
        for _ in 0..50 {
            if !lives() {
                return;
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Depth to which a folder is read.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum FolderDepth {
    /// Files in the folder itself.
    One,
    /// Files in subfolders too, as deep as a [`FileName`] allows.
    All,
}

/// Returns the regular files of a folder, sorted. Links, devices and files that are still being
/// written (`.name`, `name.tmp`) are omitted.
pub(crate) fn files_of(folder: &Path, depth: FolderDepth) -> io::Result<Vec<FileName>> {
    let mut files = Vec::new();
    let mut open = vec![String::new()];
    while let Some(prefix) = open.pop() {
        for entry in fs::read_dir(folder.join(&prefix))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.') || name.ends_with(".tmp") {
                continue;
            }
            let name = if prefix.is_empty() { name } else { format!("{prefix}/{name}") };
            let kind = entry.file_type()?;
            if kind.is_file() {
                files.push(FileName::try_from(name).map_err(io::Error::other)?);
            } else if kind.is_dir() && depth == FolderDepth::All {
                open.push(name);
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_trainer_that_outlived_its_agent_is_ended() {
        let folder = tempfile::tempdir().unwrap();
        let workspace = Workspace::at(folder.path().to_owned());
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        workspace.record_trainer_pid(child.id()).unwrap();
        workspace.kill_leftover_trainer();
        assert!(!child.wait().unwrap().success());
    }

    #[test]
    fn another_process_with_its_number_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let workspace = Workspace::at(folder.path().to_owned());
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        fs::write(workspace.path("trainer.pid"), format!("{} 1", child.id())).unwrap();
        workspace.kill_leftover_trainer();
        assert_eq!(child.try_wait().unwrap(), None);
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn staged_checkpoint_survives_rotation_and_has_no_symlinks() {
        let folder = tempfile::tempdir().unwrap();
        let workspace = Workspace::at(folder.path().join("7-1"));
        workspace.create().unwrap();
        let checkpoint = workspace.out().join("checkpoint-5");
        fs::create_dir_all(checkpoint.join("adapter")).unwrap();
        fs::write(checkpoint.join("state.json"), "5").unwrap();
        fs::write(checkpoint.join("adapter/a.safetensors"), "a").unwrap();
        fs::write(checkpoint.join("half.tmp"), "").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", checkpoint.join("secrets")).unwrap();
        let staged = workspace.stage_checkpoint("checkpoint-5").unwrap();
        fs::remove_dir_all(&checkpoint).unwrap();
        let names: Vec<String> =
            files_of(&staged, FolderDepth::All).unwrap().into_iter().map(String::from).collect();
        assert_eq!(names, ["adapter/a.safetensors", "state.json"]);
        assert!(workspace.stage_checkpoint("../../x").is_err());
        assert!(workspace.stage_checkpoint("..").is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_output_reaches_another_disk() {
        let (scratch, home) =
            (tempfile::tempdir_in("/dev/shm").unwrap(), tempfile::tempdir().unwrap());
        let (workspace, to) = (Workspace::at(scratch.path().into()), home.path().join("7-1"));
        fs::create_dir_all(workspace.out().join("checkpoint-5")).unwrap();
        fs::write(workspace.out().join("checkpoint-5/state.json"), "{}").unwrap();
        workspace.move_out(&to).unwrap();
        assert_eq!(fs::read(to.join("checkpoint-5/state.json")).unwrap(), b"{}");
    }
}
