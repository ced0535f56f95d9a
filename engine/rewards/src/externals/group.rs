//! Process groups that do not outlive this process.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::sandbox::Pipes;

/// Script of the group's leader. It kills the group when its stdin closes, which the kernel does
/// when this process dies. `PR_SET_PDEATHSIG` would miss the program's children, and fire when the
/// starting thread ends.
const LEADER: &str = "trap '' HUP INT TERM; read _; kill -s KILL 0";

/// Program with all processes that it starts. Dropping it kills them.
pub(super) struct Group {
    leader: Child,
    pub(super) program: Child,
}

impl Group {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        let mut leader = Command::new("/bin/sh");
        leader.args(["-c", LEADER]).env_clear().process_group(0);
        leader.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut leader =
            leader.spawn().map_err(|error| io::Error::other(format!("/bin/sh: {error}")))?;
        match command.process_group(leader.id().cast_signed()).spawn() {
            Ok(program) => Ok(Self { leader, program }),
            Err(error) => {
                // Waiting closes the leader's stdin.
                leader.wait()?;
                Err(error)
            }
        }
    }

    /// Takes the program's pipes; `None` unless it has all three.
    pub(super) fn take_pipes(&mut self) -> Option<Pipes> {
        let stdin = OwnedFd::from(self.program.stdin.take()?);
        let stdout = OwnedFd::from(self.program.stdout.take()?);
        let stderr = OwnedFd::from(self.program.stderr.take()?);
        Some((stdin.into(), stdout.into(), stderr.into()))
    }

    /// Kills all processes. Errors only say that one has ended already.
    fn kill(&mut self) {
        // The group's id is not reused before its leader is reaped.
        _ = killpg(Pid::from_raw(self.leader.id().cast_signed()), Signal::SIGKILL);
        // The program may have left the group.
        _ = self.program.kill();
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
        _ = self.program.wait();
        _ = self.leader.wait();
    }
}
