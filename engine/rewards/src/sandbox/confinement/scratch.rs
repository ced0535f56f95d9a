//! Folder that a sandbox writes, as the agent sees it while the tasks run.
//!
//! Landlock does not cover modes and times, so the tracer changes them itself. It copies the path
//! once, opens it, asks the kernel where the open file is, and changes that open file. A task that
//! swaps the path, a link or a descriptor meanwhile only chooses which file is checked. No file
//! enters or leaves the folder, because Landlock refuses such renames and hard links.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, open, readlinkat};
use nix::libc::{self as c, c_int};
use nix::sys::stat::{Mode, UtimensatFlags, utimensat};
use nix::sys::statfs::{PROC_SUPER_MAGIC, fstatfs};
use nix::sys::time::TimeSpec;
use nix::unistd::Pid;

use super::files::is_probe;
use super::request::{Change, Place, TimeUnit};
use super::warnings::Warning;

/// Bits of a mode that a task can set: all but set-user-ID and set-group-ID.
const MODE_BITS: u32 = 0o1777;
/// Bits that a folder keeps, so that the agent can measure its files.
const LISTABLE: u32 = 0o500;
/// Most links in a path, as in the kernel.
const LINKS_MAX: usize = 40;

#[derive(Clone)]
pub(super) struct Scratch {
    /// Path without links.
    path: PathBuf,
    /// Folders that Python lists whenever it looks for a module.
    search_path: Vec<PathBuf>,
}

/// File that stays the same whatever happens to its name. Opening it neither reads nor blocks.
pub(super) struct Held(File);

impl Held {
    fn new(path: &Path, follows: bool) -> io::Result<Self> {
        let mut flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
        flags.set(OFlag::O_NOFOLLOW, !follows);
        Ok(Self(open(path, flags, Mode::empty())?.into()))
    }

    /// Returns a path that leads to this very file, even if it is a link.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    fn location(&self) -> io::Result<PathBuf> {
        fs::read_link(self.path())
    }

    /// Holds the file at `path` from this folder. It follows no link in `/proc`, where this process
    /// sees more than a task may.
    fn resolve(&self, path: &Path, follows: bool) -> io::Result<Self> {
        let follows = follows || path.as_os_str().as_bytes().ends_with(b"/");
        let mut left = Vec::from_iter(path.iter().rev().map(OsStr::to_owned));
        let (mut current, mut links) = (Self(self.0.try_clone()?), 0);
        while let Some(name) = left.pop() {
            let next = Self::new(&current.path().join(name), false)?;
            if !next.0.metadata()?.is_symlink() || (left.is_empty() && !follows) {
                current = next;
                continue;
            }
            links += 1;
            if links > LINKS_MAX || fstatfs(&next.0)?.filesystem_type() == PROC_SUPER_MAGIC {
                return Err(Errno::ELOOP.into());
            }
            left.extend(Path::new(&readlinkat(&next.0, "")?).iter().rev().map(OsStr::to_owned));
        }
        Ok(current)
    }

    fn change(&self, task: Pid, change: Change) -> io::Result<()> {
        let meta = self.0.metadata()?;
        match change {
            Change::Mode(_) if meta.is_symlink() => Err(Errno::EOPNOTSUPP.into()),
            Change::Mode(mode) => {
                fs::set_permissions(self.path(), Permissions::from_mode(mode & MODE_BITS))
            }
            Change::Owner([user, group]) => {
                let keeps = |new, old| new == old || new == u32::MAX;
                let is_same = keeps(user, meta.uid()) && keeps(group, meta.gid());
                if is_same { Ok(()) } else { Err(Errno::EPERM.into()) }
            }
            Change::Times(address, unit) => {
                let [accessed, modified] = times_at(task, address, unit)?;
                let flags = UtimensatFlags::FollowSymlink;
                Ok(utimensat(AT_FDCWD, &self.path(), &accessed, &modified, flags)?)
            }
        }
    }
}

impl Scratch {
    pub(super) fn new(path: PathBuf, search_path: Vec<PathBuf>) -> Self {
        Self { path, search_path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Holds the folder at `path`; `None` if that is no folder of the sandbox.
    pub(super) fn hold_folder(&self, path: &Path) -> io::Result<Option<Held>> {
        let held = Held::new(path, false)?;
        let is_own = held.location()?.starts_with(&self.path) && held.0.metadata()?.is_dir();
        Ok(is_own.then_some(held))
    }

    /// Changes a file for a stopped task. Returns the call's error number or 0, and a warning if the
    /// sandbox refuses the change.
    pub(super) fn change(
        &self,
        task: Pid,
        place: Place,
        change: Change,
    ) -> (c_int, Option<Warning>) {
        let changed = || -> io::Result<Option<Warning>> {
            let (start, path) = locate(task, place)?;
            let held = start.resolve(&path, place.follows)?;
            let location = held.location()?;
            if !location.starts_with(&self.path) {
                return Ok(Some(Warning::Write(location)));
            }
            let closes = matches!(change, Change::Mode(mode) if mode & LISTABLE != LISTABLE);
            if closes && held.0.metadata()?.is_dir() {
                return Ok(Some(Warning::ClosedFolder));
            }
            held.change(task, change).map(|()| None)
        };
        match changed() {
            Ok(None) => (0, None),
            Ok(warning) => (c::EPERM, warning),
            Err(error) => (error.raw_os_error().unwrap_or(c::EINVAL), None),
        }
    }

    /// Returns the warning for a path that a stopped task was denied, unless the file's own mode
    /// did that or the path is a probe.
    pub(super) fn refusal(&self, task: Pid, place: Place, writes: bool) -> Option<Warning> {
        let (start, named) = locate(task, place).ok()?;
        if is_probe(&named) || self.search_path.contains(&named) {
            return None;
        }
        // Of a path that does not exist, the longest part that does tells where it would be.
        let path = named.ancestors().find_map(|part| {
            let follows = place.follows || part != named.as_path();
            let location = start.resolve(part, follows).and_then(|it| it.location()).ok()?;
            Some(PathBuf::from_iter(location.iter().chain(named.strip_prefix(part).ok()?)))
        })?;
        if path.starts_with(&self.path) || is_probe(&path) {
            return None;
        }
        // The numbers of processes would make each of them new.
        let path = if path.starts_with("/proc") { "/proc".into() } else { path };
        Some(if writes { Warning::Write(path) } else { Warning::Read(path) })
    }
}

/// Reads the memory of a task, up to the end of its mapping.
fn read(task: Pid, address: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let memory = File::open(format!("/proc/{task}/mem"))?;
    memory.read_at(buffer, address).map_err(|_| Errno::EFAULT.into())
}

/// Returns a copy of the path that a task has passed; an empty one for a descriptor's own file.
fn path_in(task: Pid, place: Place) -> io::Result<PathBuf> {
    if place.address == 0 {
        return if place.start < 0 { Err(Errno::EFAULT.into()) } else { Ok(PathBuf::new()) };
    }
    let mut bytes = [0; c::PATH_MAX as usize];
    let count = read(task, place.address, &mut bytes)?;
    match bytes[..count].iter().position(|byte| *byte == 0) {
        None => Err(Errno::ENAMETOOLONG.into()),
        Some(0) if !place.may_be_empty => Err(Errno::ENOENT.into()),
        Some(end) => Ok(OsStr::from_bytes(&bytes[..end]).into()),
    }
}

/// Returns the task's folder or open file at which `place` begins, and the path from there.
fn locate(task: Pid, place: Place) -> io::Result<(Held, PathBuf)> {
    let path = path_in(task, place)?;
    // The C library changes a file that it holds by such a path.
    let descriptor: Option<c_int> =
        path.strip_prefix("/proc/self/fd").ok().and_then(|it| it.to_str()?.parse().ok());
    let (start, path) = match descriptor {
        Some(descriptor) => (descriptor, PathBuf::new()),
        None if path.is_absolute() => (c::AT_FDCWD, path),
        None => (place.start, path),
    };
    let link = match start {
        c::AT_FDCWD => format!("/proc/{task}/cwd"),
        descriptor => format!("/proc/{task}/fd/{descriptor}"),
    };
    Ok((Held::new(Path::new(&link), true)?, path))
}

fn times_at(task: Pid, address: u64, unit: TimeUnit) -> io::Result<[TimeSpec; 2]> {
    if address == 0 {
        return Ok([TimeSpec::UTIME_NOW; 2]);
    }
    let (words, nanoseconds) = match unit {
        TimeUnit::Seconds => (1, 0),
        TimeUnit::Microseconds => (2, 1000),
        TimeUnit::Nanoseconds => (2, 1),
    };
    let mut bytes = [[0; 8]; 4];
    if read(task, address, bytes[..2 * words].as_flattened_mut())? < 16 * words {
        return Err(Errno::EFAULT.into());
    }
    let word = |at: usize| i64::from_ne_bytes(bytes[at]);
    Ok([0, words].map(|at| TimeSpec::new(word(at), word(at + 1).saturating_mul(nanoseconds))))
}
