//! Steps of a new process into the sandbox, between `fork` and `exec`.
#![expect(unsafe_code, reason = "system calls without a safe form")]

use std::convert::Infallible;
use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use nix::errno::Errno;
use nix::libc;
use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::{Pid, chdir, dup2_stderr, dup2_stdin, dup2_stdout, getppid, setsid};
use seccompiler::BpfProgram;

use super::Pipes;
use super::limits::Limits;

/// Header of `capset`: version 3, for the calling thread.
const CAPABILITIES: [u32; 2] = [0x2008_0522, 0];

/// Drops all capabilities of the calling thread.
pub(super) fn drop_capabilities() -> nix::Result<()> {
    let (mut header, none) = (CAPABILITIES, [0_u32; 6]);
    // SAFETY: the two pointers are to arrays of the sizes that `capset` expects.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), none.as_ptr()) })
        .map(drop)
}

impl Limits {
    /// Returns the limits that the kernel enforces for each process.
    pub(super) fn rlimits(&self) -> [(Resource, u64); 6] {
        [
            (Resource::RLIMIT_DATA, self.memory.0),
            (Resource::RLIMIT_FSIZE, self.file.0),
            (Resource::RLIMIT_NOFILE, self.open_files),
            (Resource::RLIMIT_SIGPENDING, 1024),
            // A process can lower its priority, but never raise it.
            (Resource::RLIMIT_NICE, 0),
            // With 0, the kernel would still pipe a dump to the system's crash reporter.
            (Resource::RLIMIT_CORE, 1),
        ]
    }
}

/// Texts with a list of their addresses that ends in null.
struct Texts {
    _texts: Vec<CString>,
    addresses: Vec<usize>,
}

impl Texts {
    fn new(texts: impl Iterator<Item = Vec<u8>>) -> io::Result<Self> {
        let texts = texts.map(CString::new).collect::<Result<Vec<_>, _>>()?;
        let addresses = texts.iter().map(|it| it.as_ptr().expose_provenance()).chain([0]).collect();
        Ok(Self { _texts: texts, addresses })
    }
}

/// All that a new process needs for its steps, during which it must not allocate.
pub(super) struct Entry {
    args: Texts,
    variables: Texts,
    folder: CString,
    /// Its stdin, stdout and stderr.
    streams: [OwnedFd; 3],
    ruleset: OwnedFd,
    filters: Vec<BpfProgram>,
    rlimits: [(Resource, u64); 6],
    parent: Pid,
}

impl Entry {
    /// Prepares `command`, whose program is a path and which has all its arguments and variables.
    pub(super) fn new(
        command: &Command,
        ruleset: OwnedFd,
        filters: Vec<BpfProgram>,
        limits: Limits,
    ) -> io::Result<(Self, Pipes)> {
        let mut rlimits = limits.rlimits();
        for (resource, limit) in &mut rlimits {
            *limit = getrlimit(*resource)?.1.min(*limit);
        }
        let bytes = |text: &OsStr| text.as_bytes().to_vec();
        let args =
            Texts::new([command.get_program()].into_iter().chain(command.get_args()).map(bytes))?;
        let variables = Texts::new(command.get_envs().filter_map(|(name, value)| {
            Some([name.as_bytes(), b"=", value?.as_bytes()].concat())
        }))?;
        let folder = command.get_current_dir().ok_or(io::ErrorKind::InvalidInput)?;
        let folder = CString::new(bytes(folder.as_os_str()))?;
        let (stdin, stdout, stderr) = (io::pipe()?, io::pipe()?, io::pipe()?);
        let streams = [stdin.0.into(), stdout.1.into(), stderr.1.into()];
        let parent = Pid::this();
        let entry = Self { args, variables, folder, streams, ruleset, filters, rlimits, parent };
        Ok((entry, (stdin.1, stdout.0, stderr.0)))
    }

    /// Replaces the calling process by the command, confined and traced by the thread that has forked
    /// it. It only makes system calls.
    pub(super) fn enter(&self) -> nix::Result<Infallible> {
        // Leaves the terminal. All groups that its processes can join are then their own.
        setsid()?;
        prctl::set_pdeathsig(Signal::SIGKILL)?;
        if getppid() != self.parent {
            return Err(Errno::ESRCH);
        }
        dup2_stdin(&self.streams[0])?;
        dup2_stdout(&self.streams[1])?;
        dup2_stderr(&self.streams[2])?;
        chdir(self.folder.as_c_str())?;
        // Also keeps root from getting its capabilities back at `exec`.
        prctl::set_no_new_privs()?;
        // Orphans would go to a container's first process, which may never wait for them.
        prctl::set_child_subreaper(true)?;
        drop_capabilities()?;
        let (inherited, ruleset) = (libc::CLOSE_RANGE_CLOEXEC, self.ruleset.as_raw_fd());
        // SAFETY: these calls take only numbers.
        unsafe {
            Errno::result(libc::syscall(libc::SYS_close_range, 3, u32::MAX, inherited))?;
            Errno::result(libc::syscall(libc::SYS_landlock_restrict_self, ruleset, 0))?;
        }
        ask_to_be_traced()?;
        for (resource, limit) in self.rlimits {
            setrlimit(resource, limit, limit)?;
        }
        for filter in &self.filters {
            seccompiler::apply_filter(filter).map_err(|_| Errno::last())?;
        }
        // The filter gives `execve` to the tracer, which cannot take calls before the first stop.
        let (args, variables) = (&self.args.addresses, &self.variables.addresses);
        let (call, folder) = (libc::SYS_execveat, libc::AT_FDCWD);
        // SAFETY: both lists end in null, and `self` owns their texts.
        unsafe { libc::syscall(call, folder, args[0], args.as_ptr(), variables.as_ptr(), 0) };
        Err(Errno::last())
    }
}

/// Makes the thread that has forked the calling process its tracer.
pub(super) fn ask_to_be_traced() -> nix::Result<()> {
    // SAFETY: the call takes only numbers.
    Errno::result(unsafe { libc::ptrace(libc::PTRACE_TRACEME, 0, 0_usize, 0_usize) }).map(drop)
}
