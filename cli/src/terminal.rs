//! Questions at a terminal, and the rule that keeps scripts from waiting for them.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fleetune_system::process::foreground_group;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{Pid, setpgid};

use crate::output::{Mode, Output};

/// Time for which [`confirm`] waits. `ssh -t` or `docker run -t` in a script looks like a typed
/// command, and must not hang.
pub(crate) const CONFIRMATION_WAIT: Duration = Duration::from_secs(60);
/// Pause between two looks for an answer, in which Ctrl-C is handled.
const ANSWER_POLL: Duration = Duration::from_millis(50);

static IS_CONFINED: AtomicBool = AtomicBool::new(false);

/// Records that this process is the confined child of the command that was started.
pub(crate) fn mark_confined() {
    IS_CONFINED.store(true, Ordering::Relaxed);
}

/// Returns the process that the shell has started.
fn started_process() -> Pid {
    if IS_CONFINED.load(Ordering::Relaxed) { Pid::parent() } else { Pid::this() }
}

/// Returns whether the command was typed at a terminal. A typed command leads the terminal's
/// foreground process group; a command of a script or of `make` is only a member of that group.
pub(crate) fn is_typed(output: &Output) -> bool {
    output.mode == Mode::Table
        && io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && foreground_group() == Some(started_process().as_raw())
}

/// Moves a confined process into its parent's group, since reading the terminal from any other
/// group would stop the process. Returns whether a typed command can now read the terminal.
pub(crate) fn joins_foreground() -> bool {
    let leader = started_process();
    leader == Pid::this() || setpgid(Pid::this(), leader).is_ok()
}

/// Returns whether the terminal has a line, or its end, within some time.
pub(crate) fn has_input(within: Duration) -> bool {
    let (stdin, end) = (io::stdin(), Instant::now() + within);
    loop {
        let left = end.saturating_duration_since(Instant::now());
        let mut watched = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        match poll(&mut watched, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO)) {
            Err(Errno::EINTR) => {}
            ready => return ready.is_ok_and(|count| count > 0),
        }
    }
}

/// Asks a typed command's user for yes or no. Returns `None` if nobody answers.
///
/// A line that was typed before the question stays unread, since it is the shell's next command.
pub(crate) async fn confirm(question: &str, output: &Output) -> Option<bool> {
    if !joins_foreground() || has_input(Duration::ZERO) {
        return None;
    }
    output.raw_note(&format!("{question} [y/N] "));
    let end = Instant::now() + CONFIRMATION_WAIT;
    while !has_input(Duration::ZERO) {
        if Instant::now() >= end {
            output.note("");
            return None;
        }
        tokio::time::sleep(ANSWER_POLL).await;
    }
    // A terminal gives one line for each read, of at most this length.
    let mut line = vec![0; 4096];
    let length = nix::unistd::read(io::stdin(), &mut line).ok()?;
    Some(is_yes(&String::from_utf8_lossy(&line[..length])))
}

fn is_yes(line: &str) -> bool {
    matches!(line.trim().to_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yes_confirms() {
        assert_eq!(["y\n", " Yes \n"].map(is_yes), [true; 2]);
        assert_eq!(["", "\n", "n\n", "yes please\n", "yarn\n"].map(is_yes), [false; 5]);
    }
}
