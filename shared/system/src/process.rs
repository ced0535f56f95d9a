//! This process: its program, parent, terminal and CPU time.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io, mem, ptr};

use crate::{native, proc_files};

/// Returns a path of the running program. On Linux it stays valid if an upgrade replaces the file.
#[must_use]
pub fn running_program() -> PathBuf {
    let link = PathBuf::from("/proc/self/exe");
    if link.exists() { link } else { env::current_exe().unwrap_or(link) }
}

/// Has this process killed when `parent` ends. On Linux the parent is the *thread* that started it.
///
/// # Errors
/// If the parent has already ended, or the system refuses.
pub fn exit_with_parent(parent: u32) -> io::Result<()> {
    native::exit_with_parent(parent)?;
    if parent_id() == parent {
        return Ok(());
    }
    Err(io::Error::other(format!("process {parent}, which started this one, is gone")))
}

/// Keeps this process and its children from writing core dumps.
///
/// # Errors
/// Those of setrlimit(2).
pub fn disable_core_dumps() -> io::Result<()> {
    let none = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid for the call.
    match unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const none) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns whether this process ignores SIGHUP, as under `nohup`.
#[must_use]
pub fn ignores_hangup() -> bool {
    // SAFETY: zeros are the default action.
    let mut action: libc::sigaction = unsafe { mem::zeroed() };
    // SAFETY: without a new action, the call only writes the current one to a valid pointer.
    unsafe { libc::sigaction(libc::SIGHUP, ptr::null(), &raw mut action) };
    action.sa_sigaction == libc::SIG_IGN
}

/// Returns the process group that gets Ctrl-C; `None` if this process has no controlling terminal.
#[must_use]
pub fn foreground_group() -> Option<i32> {
    let terminal = File::open("/dev/tty").ok()?;
    // SAFETY: the descriptor is open.
    Some(unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) }).filter(|group| *group >= 0)
}

/// Returns the CPU time of this process.
#[must_use]
pub fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for the call, which cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// CPU time of one thread, which any thread can read.
#[derive(Debug)]
pub struct ThreadClock(PathBuf);

impl ThreadClock {
    /// Unit of CPU time in `/proc`.
    const TICK: Duration = Duration::from_millis(10);

    /// Returns the clock of the calling thread; `None` on a system without `/proc`.
    #[must_use]
    pub fn of_this_thread() -> Option<Self> {
        let folder = fs::read_link("/proc/thread-self").ok()?;
        Some(Self(Path::new("/proc").join(folder).join("stat")))
    }

    /// Returns the time that the thread has used; `None` if it has ended.
    #[must_use]
    pub fn read(&self) -> Option<Duration> {
        let stat = proc_files::stat_from_state(&self.0)?;
        // `utime` and `stime` are fields 14 and 15.
        stat.split(' ').skip(11).take(2).map(|ticks| Some(Self::TICK * ticks.parse().ok()?)).sum()
    }
}
