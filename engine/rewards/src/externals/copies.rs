//! Copies of the user's own Python file, its modules and its `files`. A local run works on them as a
//! job does, so that nothing a model writes can change the originals.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;
use std::{env, fs, io};

use fleetune_spec::Notice;

use super::project::{PythonProject, is_left_out};
use super::python::PythonFile;
use super::stderr::Log;
use crate::sandbox::folder::Folder;
use crate::sandbox::parts::Parts;

/// Script that removes its argument when its stdin closes, which the kernel does when this process
/// dies. A process that is just being killed may still create a file, so it tries twice.
const JANITOR: &str = r#"trap '' HUP INT TERM; read _; rm -rf -- "$0" || rm -rf -- "$0""#;

/// Tries to copy files that another program keeps changing.
const TRIES_MAX: usize = 5;
/// New files that a warning names.
const NAMES_MAX: usize = 5;

/// Temporary copies. They are removed when this is dropped or this process dies.
pub(super) struct Copies {
    folder: Folder,
    janitor: Child,
    /// Paths of the copies within the working folder.
    places: BTreeSet<PathBuf>,
    /// Receiver of the warning about files that the code has written.
    pub(super) log: Option<Log>,
}

impl Copies {
    /// Copies a project, and also returns the path of its file's copy.
    pub(super) fn of(project: &PythonProject) -> Result<(Self, PathBuf), String> {
        let file = PythonFile::read(project.script(), project.main());
        let file = file.map_err(|error| error.to_string())?;
        let parts_of = || project.parts().map_err(|error| error.to_string());
        // A database that changes meanwhile could be copied with half a transaction.
        for _ in 0..TRIES_MAX {
            let parts = parts_of()?;
            let before = stamps(&parts);
            let copied = Self::write(project, &file, &parts);
            if stamps(&parts_of()?) == before {
                let folder = env::temp_dir();
                return copied.map_err(|error| {
                    format!("copying its files to {}: {error}", folder.display())
                });
            }
        }
        Err("its `files` keep changing while they are copied; stop the program that writes them"
            .into())
    }

    fn write(
        project: &PythonProject,
        file: &PythonFile,
        parts: &Parts,
    ) -> io::Result<(Self, PathBuf)> {
        let mut copies = Self::empty()?;
        let main = copies.folder.lay_out((&file.name, &file.content), parts)?;
        copies.places = parts.iter().map(|(part, _)| PathBuf::from(&part.place)).collect();
        fs::write(copies.plan(), project.plan()?.to_string())?;
        Ok((copies, main))
    }

    fn empty() -> io::Result<Self> {
        let folder = Folder::new(&env::temp_dir(), "fleetune-copies-")?;
        let mut janitor = Command::new("/bin/sh");
        janitor.args(["-c", JANITOR]).arg(folder.path());
        janitor.env_clear().env("PATH", "/usr/bin:/bin").process_group(0);
        janitor.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { janitor: janitor.spawn()?, folder, places: BTreeSet::new(), log: None })
    }

    pub(super) fn working_folder(&self) -> PathBuf {
        self.folder.scratch()
    }

    /// Returns the file that tells `on_copies.py` of the originals.
    pub(super) fn plan(&self) -> PathBuf {
        self.folder.path().join("plan.json")
    }

    /// Adds the files below `folder` that are no copies.
    fn add_written(&self, folder: &Path, written: &mut Vec<String>) -> io::Result<()> {
        for entry in fs::read_dir(self.working_folder().join(folder))? {
            let entry = entry?;
            let place = folder.join(entry.file_name());
            // SQLite adds files such as `shop.db-shm`.
            let text = place.to_string_lossy();
            let database = text.rsplit_once('-').map_or(place.as_path(), |it| it.0.as_ref());
            let is_copy = self.places.contains(&place) || self.places.contains(database);
            if is_copy || is_left_out(&entry.file_name()) || written.len() == NAMES_MAX {
                continue;
            }
            match entry.file_type()?.is_dir() {
                true => self.add_written(&place, written)?,
                false => written.push(format!("`{text}`")),
            }
        }
        Ok(())
    }
}

/// Returns the size and the time of the last change of each part; `None` for one that is gone.
fn stamps(parts: &Parts) -> Vec<Option<(u64, SystemTime)>> {
    let stamp = |path: &Path| path.metadata().and_then(|it| Ok((it.len(), it.modified()?))).ok();
    parts.iter().map(|(_, path)| stamp(path)).collect()
}

impl Drop for Copies {
    fn drop(&mut self) {
        let mut written = Vec::new();
        // An unreadable folder only shortens the list.
        _ = self.add_written(Path::new(""), &mut written);
        if let Some(log) = self.log.as_ref().filter(|_| !written.is_empty()) {
            let text = format!(
                "the Python code has written {} in its temporary working folder, which is now removed; \
                 to keep a file, write it to an absolute path",
                written.join(", ")
            );
            log(Notice::warning(text).to_string());
        }
        // Waiting closes its stdin. The folder then removes what was read-only.
        _ = self.janitor.wait();
    }
}
