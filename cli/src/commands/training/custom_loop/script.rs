//! Process of the user's script. It shares our terminal and process group, so that `input()` and
//! debuggers work.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use fleetune_agent::ShutdownSignals;
use fleetune_system::process::foreground_group;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgrp};
use tokio::process::Command;

use crate::Failure;

// Exit statuses, as in a shell.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
const SIGNAL_BASE: i32 = 128;

/// Runs the script, passes signals on to it, and returns its exit status.
pub(super) async fn run(
    program: &OsStr,
    arguments: &[OsString],
    variables: Vec<(&str, String)>,
    signals: &mut ShutdownSignals,
) -> Result<u8, Failure> {
    let failed = |error: io::Error| {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let status = if is_missing { NOT_FOUND } else { NOT_EXECUTABLE };
        Failure::io(Path::new(program), &error)
            .hint("give the whole command, as in `fleetune loop -- python train.py`")
            .status(status)
    };
    let mut child =
        Command::new(program).args(arguments).envs(variables).spawn().map_err(failed)?;
    let status = loop {
        let signal = tokio::select! {
            status = child.wait() => break status.map_err(failed)?,
            signal = signals.next() => signal,
        };
        let came_from_terminal = signal == Signal::SIGINT && is_in_foreground();
        if let Some(pid) = child.id().filter(|_| !came_from_terminal) {
            // The script may have ended already.
            let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
        }
    };
    let code = status.code().or(status.signal().map(|signal| SIGNAL_BASE + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// Returns whether a terminal sends Ctrl-C to our whole process group.
fn is_in_foreground() -> bool {
    foreground_group() == Some(getpgrp().as_raw())
}
