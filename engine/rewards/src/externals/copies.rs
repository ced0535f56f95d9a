//! Copies of the user's own Python file, its modules and its `files`. A local run works on them as a
//! job does, so that nothing a model writes can change the originals.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::{env, io};

use super::project::PythonProject;
use super::python::PythonFile;
use crate::sandbox::folder::Folder;

/// Script that removes its argument when its stdin closes, which the kernel does when this process
/// dies. A process that is just being killed may still create a file, so it tries twice.
const JANITOR: &str = r#"trap '' HUP INT TERM; read _; rm -rf -- "$0" || rm -rf -- "$0""#;

/// Temporary copies. They are removed when this is dropped or this process dies.
pub(super) struct Copies {
    folder: Folder,
    janitor: Child,
}

impl Copies {
    /// Copies a project, and also returns the path of its file's copy.
    pub(super) fn of(project: &PythonProject) -> Result<(Self, PathBuf), String> {
        let file = PythonFile::read(project.script(), project.main());
        let file = file.map_err(|error| error.to_string())?;
        let parts = project.parts().map_err(|error| error.to_string())?;
        let copies = Self::empty().and_then(|copies| {
            let main = copies.folder.lay_out((&file.name, &file.content), &parts)?;
            Ok((copies, main))
        });
        copies
            .map_err(|error| format!("copying its files to {}: {error}", env::temp_dir().display()))
    }

    fn empty() -> io::Result<Self> {
        let folder = Folder::new(&env::temp_dir(), "fleetune-copies-")?;
        let mut janitor = Command::new("/bin/sh");
        janitor.args(["-c", JANITOR]).arg(folder.path());
        janitor.env_clear().env("PATH", "/usr/bin:/bin").process_group(0);
        janitor.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { janitor: janitor.spawn()?, folder })
    }

    pub(super) fn working_folder(&self) -> PathBuf {
        self.folder.scratch()
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        // Waiting closes its stdin. The folder then removes what was read-only.
        _ = self.janitor.wait();
    }
}
