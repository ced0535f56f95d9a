//! Runs a command that parses untrusted files in a child process with resource limits.
//!
//! ```text
//!   fleetune merge …  ──same arguments──▶  fleetune merge …   parses the files, prints
//!        │ waits, forwards signals  ◀──exit status──┘
//!        ▼
//!   exit status, or an error if the child could not print one
//! ```
//!
//! `crate::trainer` does the same for jobs of a fleet. Both use the limits of `crate::rlimits`.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::{env, io, process};

use fleetune_shared::ByteSize;
use fleetune_system::process::running_program;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Command;

use crate::oom_kills::OomKills;
use crate::rlimits::{set_limits, thread_limit};
use crate::signals::ShutdownSignals;

/// Environment variable of the child that contains the process ID of its parent.
const PARENT: &str = "FLEETUNE_CONFINED_BY";

/// Role of this process after [`confine`].
#[derive(Debug)]
pub enum Confined {
    /// The child. Its limits are set, and it must run the command.
    Child,
    /// The parent. The child has ended.
    Parent(ChildExit),
}

/// Result of a confined child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildExit {
    /// Exited with this status, after it printed its own messages.
    Exited(u8),
    /// Ran out of memory.
    OutOfMemory,
    /// Ended by this signal.
    Ended(Signal),
}

/// Runs this process's command line in a confined child process. Call it before any other work. In
/// the child it returns at once, in the parent after the child has ended. SIGINT, SIGTERM and
/// SIGHUP are forwarded to the child, which handles them as if it had been started directly.
///
/// # Errors
/// The child cannot be started, or its limits cannot be set.
pub fn confine() -> io::Result<Confined> {
    if let Some(parent) = env::var_os(PARENT) {
        let parent = parent.to_str().and_then(|text| text.parse().ok());
        let parent =
            parent.ok_or_else(|| io::Error::other(format!("{PARENT} is not a process ID")))?;
        set_limits(parent, ByteSize(u64::MAX))?;
        return Ok(Confined::Child);
    }
    // Uses a single thread, because the kernel ends the child together with the thread that started
    // it.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(supervise()).map(Confined::Parent)
}

async fn supervise() -> io::Result<ChildExit> {
    let mut signals = ShutdownSignals::catch()?;
    let oom_kills_before = OomKills::now();
    let mut child = Command::new(own_program())
        .args(env::args_os().skip(1))
        .env(PARENT, process::id().to_string())
        .envs(thread_limit())
        // Ctrl-C in a terminal reaches the child only through this process, and therefore only
        // once.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw);
    let pass_on = |signal| {
        if let Some(pid) = pid {
            // The child may have ended already.
            let _ = kill(pid, signal);
        }
    };
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            signal = signals.next() => pass_on(signal),
        }
    };
    Ok(child_exit(status, oom_kills_before.has_increased()))
}

/// Returns a path that starts this program, also if an upgrade has replaced its file.
#[must_use]
pub fn own_program() -> PathBuf {
    // The file is preferred, because a process that starts from the link is named `exe`.
    let file = env::current_exe().ok().filter(|file| file.exists());
    file.unwrap_or_else(running_program)
}

/// Derives the result from the exit status. `memory_ran_out` is `true` if the kernel killed a
/// process for lack of memory during the run.
fn child_exit(status: ExitStatus, memory_ran_out: bool) -> ChildExit {
    let signal = status.signal().and_then(|number| Signal::try_from(number).ok());
    match signal {
        // A failed allocation aborts the process.
        Some(Signal::SIGABRT) => ChildExit::OutOfMemory,
        Some(Signal::SIGKILL) if memory_ran_out => ChildExit::OutOfMemory,
        Some(signal) => ChildExit::Ended(signal),
        None => {
            ChildExit::Exited(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_status_is_classified() {
        let ended = |raw, ran_out| child_exit(ExitStatus::from_raw(raw), ran_out);
        assert_eq!(ended(2 << 8, false), ChildExit::Exited(2));
        assert_eq!(ended(6, false), ChildExit::OutOfMemory);
        assert_eq!(ended(9, true), ChildExit::OutOfMemory);
        assert_eq!(ended(9, false), ChildExit::Ended(Signal::SIGKILL));
        assert_eq!(ended(2, false), ChildExit::Ended(Signal::SIGINT));
    }
}
