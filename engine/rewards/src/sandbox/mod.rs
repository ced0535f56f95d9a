//! Sandbox for the Python files of other people's jobs. It needs no privileges and no namespaces.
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

#[cfg_attr(not(target_arch = "x86_64"), path = "calls_absent.rs")]
mod calls;
mod entry;
mod files;
mod folder;
pub(crate) mod limits;
pub(crate) mod parts;
mod programs;
pub(crate) mod removal;
#[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "no call is decoded"))]
mod request;
mod scratch;
mod tracer;
mod usage;
#[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "no call is decoded"))]
pub(crate) mod warnings;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::{env, fs, io};

use fleetune_spec::internal::PythonPart;
use fleetune_spec::{BasicError, ByteSize};
use landlock::ABI;

use self::folder::Folder;
use self::limits::Limits;
use self::scratch::Scratch;
use self::tracer::Tracer;
use self::usage::Watch;
use self::warnings::Warnings;

/// Script of the first process, which runs its first argument.
const REAPER: &str = include_str!("../../python/reaper.py");

/// Files that adapt Python and Git to the sandbox. Their folder is in `PYTHONPATH`.
const SITE: [(&str, &str); 3] = [
    ("sitecustomize.py", include_str!("../../python/sitecustomize.py")),
    ("_fifo_connections.py", include_str!("../../python/fifo_connections.py")),
    ("gitconfig", "[user]\nname = sandbox\nemail = sandbox@localhost\n"),
];

/// Prints the version, the program, the prefixes and the search path of an interpreter.
const DESCRIBE: &str = "import json, sys; print(json.dumps([sys.version_info[:2], sys.executable, \
    [sys.prefix, sys.exec_prefix, sys.base_prefix, sys.base_exec_prefix], sys.path]))";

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

/// Interpreter that an agent's owner lends to `python` rewards, with its limits.
#[derive(Clone, Debug)]
pub struct PythonSandbox {
    interpreter: PathBuf,
    prefixes: Vec<PathBuf>,
    /// Its `sys.path`, which has the owner's projects if they are installed as editable.
    search_path: Vec<PathBuf>,
    pub(crate) limits: Limits,
    /// Latest version of Landlock whose limits are used. All walls hold with the first.
    pub(crate) landlock: ABI,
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
                landlock: ABI::V6,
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

    /// Starts `script` with a copy of a file as its argument, in a new folder below `parent`. The
    /// child is only for its pipes.
    ///
    /// A file with `parts` runs among copies of them in the working folder, and their places are
    /// further arguments.
    pub(crate) fn start(
        &self,
        parent: &Path,
        script: &str,
        (name, content): (&str, &[u8]),
        parts: &[(PythonPart, PathBuf)],
        warnings: &Warnings,
    ) -> io::Result<(Sandboxed, Child)> {
        let folder = Folder::new(parent)?;
        let (code, scratch) = (folder.code(), folder.scratch());
        let mut command = Command::new(&self.interpreter);
        let write = |name: &str, content: &[u8]| {
            let path = code.join(name);
            fs::create_dir_all(path.parent().unwrap_or(&code))?;
            fs::write(&path, content).map(|()| path)
        };
        // Without an extension, the scripts hide no module, and no file replaces them.
        command.arg(write("reaper", REAPER.as_bytes())?).arg(write("script", script.as_bytes())?);
        for (name, content) in SITE {
            write(&format!("site/{name}"), content.as_bytes())?;
        }
        // Temporary files are hidden, so they never count as a data file that is missing.
        let temporary = scratch.join(".tmp");
        fs::create_dir(&temporary)?;
        parts::copy(parts, &scratch)?;
        command.arg(match parts.iter().find(|(part, _)| part.is_main) {
            Some((main, _)) => scratch.join(&main.place),
            None => write(&format!("job/{name}"), content)?,
        });
        command.args(parts.iter().map(|(part, _)| &part.place));
        let path = self.interpreter.parent().into_iter().chain(PATH.map(Path::new));
        let path = env::join_paths(path).map_err(io::Error::other)?;
        command.env_clear().envs(VARIABLES).env("PATH", path);
        let site = code.join("site");
        command.env("PYTHONPATH", &site).env("GIT_CONFIG_SYSTEM", site.join("gitconfig"));
        command.env("HOME", &scratch).env("TMPDIR", &temporary).current_dir(&scratch);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let readable = files::readable(&self.interpreter, &self.prefixes);
        let ruleset = files::ruleset(self.landlock, readable, &folder)?;
        entry::confine(&mut command, ruleset, calls::filters()?, self.limits)?;
        // Python looks for a script's modules beside it first.
        let searched = [self.search_path.clone(), programs::folders(&self.prefixes)].concat();
        let scratch = Scratch::new(scratch, searched);
        let (tracer, child) =
            Tracer::start(command, scratch.clone(), self.limits, warnings.clone())?;
        let watch = Watch::start(&tracer.tasks, scratch, self.limits, warnings.clone())?;
        Ok((Sandboxed { tracer, _watch: watch, _folder: folder }, child))
    }
}

/// Running sandbox. Dropping it ends all its processes, and then removes their files.
pub(crate) struct Sandboxed {
    tracer: Tracer,
    _watch: Watch,
    _folder: Folder,
}

impl Sandboxed {
    /// Returns how the first process has ended, or the limit for which it was killed.
    pub(crate) fn status(&self) -> Result<Option<ExitStatus>, String> {
        self.tracer.tasks.lock().end.clone().transpose()
    }
}
