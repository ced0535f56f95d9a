//! Sandbox for the Python files of other people's jobs. Only Linux on x86-64 has one.
#![cfg_attr(
    not(all(target_os = "linux", target_arch = "x86_64")),
    expect(dead_code, reason = "no sandbox starts")
)]

#[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), path = "absent.rs")]
mod confinement;
pub(crate) mod folder;
pub(crate) mod limits;
pub mod parts;
pub mod warnings;

use std::io::{PipeReader, PipeWriter};
use std::path::{Path, PathBuf};
use std::process::Command;

use fleetune_spec::{BasicError, ByteSize};

pub(crate) use self::confinement::Sandboxed;
pub use self::confinement::remove_folder;
use self::confinement::{LANDLOCK, Landlock};
use self::folder::Folder;
use self::limits::Limits;

/// Prints the version, the program, the prefixes and the search path of an interpreter.
const DESCRIBE: &str = "import json, sys; print(json.dumps([sys.version_info[:2], sys.executable, \
    [sys.prefix, sys.exec_prefix, sys.base_prefix, sys.base_exec_prefix], sys.path]))";

/// This process's ends of a program's stdin, stdout and stderr.
pub(crate) type Pipes = (PipeWriter, PipeReader, PipeReader);

impl Drop for Folder {
    fn drop(&mut self) {
        // An agent reports what is left when it removes the attempt's folder.
        _ = remove_folder(self.path());
    }
}

/// Interpreter that an agent's owner lends to `python` rewards, with its limits.
#[derive(Clone, Debug)]
pub struct PythonSandbox {
    interpreter: PathBuf,
    prefixes: Vec<PathBuf>,
    /// Its `sys.path`, which has the owner's projects if they are installed as editable.
    search_path: Vec<PathBuf>,
    pub(crate) limits: Limits,
    /// Latest version of Landlock whose limits are used. All walls hold with the first.
    pub(crate) landlock: Landlock,
}

impl PythonSandbox {
    /// Default limit of the memory of all processes of a job's file.
    pub const MEMORY: ByteSize = ByteSize(4 << 30);

    /// Asks an interpreter where it is installed. `name` is a program, or the folder of a virtual or
    /// conda environment.
    ///
    /// # Errors
    /// [`BasicError::Input`] if it is not Python 3.9 or newer.
    pub fn new(name: &Path, memory: ByteSize) -> Result<Self, BasicError> {
        let in_folder = name.join("bin/python");
        let program = if in_folder.is_file() { &in_folder } else { name };
        let refused = |why: String| BasicError::input(format!("{}: {why}", program.display()));
        let output = Command::new(program).args(["-I", "-c", DESCRIBE]).output();
        let output = output.map_err(|error| refused(error.to_string()))?;
        match serde_json::from_slice::<([u32; 2], PathBuf, _, _)>(&output.stdout) {
            Ok((version, interpreter, prefixes, search_path)) if version >= [3, 9] => Ok(Self {
                interpreter,
                prefixes,
                search_path,
                limits: Limits::new(memory),
                landlock: LANDLOCK,
            }),
            _ => {
                let said = crate::score::excerpt(&String::from_utf8_lossy(&output.stderr));
                Err(refused(format!("expected Python 3.9 or newer; its stderr is {said}")))
            }
        }
    }

    /// Returns the absolute path of the interpreter.
    #[must_use]
    pub fn interpreter(&self) -> &Path {
        &self.interpreter
    }

    /// Returns the folders of its environment and of the installation that this is based on.
    #[must_use]
    pub fn prefixes(&self) -> &[PathBuf] {
        &self.prefixes
    }
}
