//! Confinement on Linux for x86-64. It needs no privileges and no namespaces.
//!
//! ```text
//!   files    Landlock: reads the interpreter and the system's libraries, writes one folder
//!   calls    seccomp: a list of system calls; some of them and all others go to the tracer
//!   tracer   ptrace: counts tasks, keeps signals inside, and takes all tasks with it when it ends
//!   scratch  modes and times in that folder, which the tracer changes on a task's behalf
//!   usage    sums of memory and files, which have no limit of the kernel without cgroups
//!   warnings what was refused, for the job's log
//! ```
//!
//! `docs/reference/security-model.md` describes what remains.

mod calls;
mod entry;
mod files;
mod programs;
mod removal;
mod request;
mod scratch;
mod tracer;
mod usage;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::{env, fs, io};

use fleetune_spec::python_part::PythonPart;
pub(super) use landlock::ABI as Landlock;

use self::entry::Entry;
pub use self::removal::remove_folder;
use self::scratch::Scratch;
use self::tracer::Tracer;
use self::usage::Watch;
use super::folder::Folder;
use super::parts::require_small;
use super::warnings::Warnings;
use super::{Pipes, PythonSandbox, limits, warnings};

pub(super) const LANDLOCK: Landlock = Landlock::V6;

/// Script of the first process, which runs its first argument.
const REAPER: &str = include_str!("../../../python/reaper.py");

/// Files that adapt Python and Git to the sandbox. Their folder is in `PYTHONPATH`.
const SITE: [(&str, &str); 3] = [
    ("sitecustomize.py", include_str!("../../../python/sitecustomize.py")),
    ("_fifo_connections.py", include_str!("../../../python/fifo_connections.py")),
    ("gitconfig", "[user]\nname = sandbox\nemail = sandbox@localhost\n"),
];

/// Folders of programs, after that of the interpreter.
const PATH: [&str; 3] = ["/usr/local/bin", "/usr/bin", "/bin"];

const VARIABLES: [(&str, &str); 11] = [
    ("GIT_ATTR_NOSYSTEM", "1"),
    // The list of users is not readable.
    ("USER", "sandbox"),
    // Nor are the settings of OpenSSL, and Node exits if it cannot open them.
    ("OPENSSL_CONF", "/dev/null"),
    ("LANG", "C.UTF-8"),
    ("PYTHONDONTWRITEBYTECODE", "1"),
    ("PYTHONHASHSEED", "0"),
    ("PYTHONNOUSERSITE", "1"),
    // Libraries would start a thread for each core of the machine.
    ("MKL_NUM_THREADS", "1"),
    ("OMP_NUM_THREADS", "1"),
    ("OPENBLAS_NUM_THREADS", "1"),
    ("RAYON_NUM_THREADS", "1"),
];

impl PythonSandbox {
    /// Starts `script` with a copy of a file as its argument, in a new folder below `parent`.
    ///
    /// It returns before the interpreter runs, so the time limit and the stop of the first call also
    /// cover the start. [`Sandboxed::status`] tells why a start has failed.
    pub(crate) fn start(
        &self,
        parent: &Path,
        script: &str,
        file: (&str, &[u8]),
        parts: &[(PythonPart, PathBuf)],
        warnings: &Warnings,
    ) -> io::Result<(Sandboxed, Pipes)> {
        require_small(parts)?;
        let folder = Folder::new(parent, "sandbox-")?;
        let (code, scratch) = (folder.code(), folder.scratch());
        let mut command = Command::new(&self.interpreter);
        // Without an extension, the scripts hide no module, and no file replaces them.
        command.arg(folder.write_code("reaper", REAPER.as_bytes())?);
        command.arg(folder.write_code("script", script.as_bytes())?);
        for (name, content) in SITE {
            folder.write_code(&format!("site/{name}"), content.as_bytes())?;
        }
        // Temporary files are hidden, so they never count as a data file that is missing.
        let temporary = scratch.join(".tmp");
        fs::create_dir(&temporary)?;
        command.arg(folder.lay_out(file, parts)?);
        let path = self.interpreter.parent().into_iter().chain(PATH.map(Path::new));
        let path = env::join_paths(path).map_err(io::Error::other)?;
        command.env_clear().envs(VARIABLES).env("PATH", path);
        let site = code.join("site");
        command.env("PYTHONPATH", &site).env("GIT_CONFIG_SYSTEM", site.join("gitconfig"));
        command.env("HOME", &scratch).env("TMPDIR", &temporary).current_dir(&scratch);
        let readable = files::readable(&self.interpreter, &self.prefixes);
        let ruleset = files::ruleset(self.landlock, readable, &folder)?;
        let (entry, pipes) = Entry::new(&command, ruleset, calls::filters()?, self.limits)?;
        // Python looks for a script's modules beside it first.
        let searched = [self.search_path.clone(), programs::folders(&self.prefixes)].concat();
        let scratch = Scratch::new(scratch, searched);
        let tracer =
            Tracer::start(move || entry.enter(), scratch.clone(), self.limits, warnings.clone())?;
        let watch = Watch::start(&tracer.tasks, scratch, self.limits, warnings.clone())?;
        Ok((Sandboxed { tracer, _watch: watch, _folder: folder }, pipes))
    }
}

/// Running sandbox. Dropping it ends all its processes, and then removes their files.
pub(crate) struct Sandboxed {
    tracer: Tracer,
    _watch: Watch,
    _folder: Folder,
}

impl Sandboxed {
    /// Returns how the first process has ended, or why it could not start or was killed.
    pub(crate) fn status(&self) -> Result<Option<ExitStatus>, String> {
        self.tracer.tasks.lock().end.clone().transpose()
    }
}
