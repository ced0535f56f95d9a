//! Stand-in for `confinement/` on systems and processors where no sandbox starts.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::{env, fs, io};

use fleetune_spec::python_part::PythonPart;

use super::warnings::Warnings;
use super::{Pipes, PythonSandbox};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Landlock;

pub(super) const LANDLOCK: Landlock = Landlock;

impl PythonSandbox {
    pub(crate) fn start(
        &self,
        _parent: &Path,
        _script: &str,
        _file: (&str, &[u8]),
        _parts: &[(PythonPart, PathBuf)],
        _warnings: &Warnings,
    ) -> io::Result<(Sandboxed, Pipes)> {
        let (system, processor) = (env::consts::OS, env::consts::ARCH);
        Err(io::Error::other(format!(
            "the sandbox needs Linux on x86-64; this machine runs {system} on {processor}"
        )))
    }
}

pub(crate) enum Sandboxed {}

impl Sandboxed {
    pub(crate) fn status(&self) -> Result<Option<ExitStatus>, String> {
        match *self {}
    }
}

/// Removes a folder in which no code of other people has written.
///
/// # Errors
/// Those of [`fs::remove_dir_all`].
pub fn remove_folder(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path)
}
