//! Process of the binary under test. It is killed when its handle is dropped, and its output is
//! written to a file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{command, wait_for, wait_until};

pub struct Process {
    child: Child,
    log: PathBuf,
    /// Bytes of the log that earlier processes wrote.
    log_bytes_before: usize,
}

impl Process {
    /// Starts `program` and appends its output to `log`.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn start(program: &Path, args: &[&str], log: PathBuf) -> Self {
        Self::start_with(program, args, &[], log)
    }

    /// Starts `program` like [`Self::start`], with additional environment variables.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn start_with(
        program: &Path,
        args: &[&str],
        variables: &[(&str, &str)],
        log: PathBuf,
    ) -> Self {
        Self::spawn(command(program).args(args).envs(variables.iter().copied()), log)
    }

    /// Starts a command and appends its output to `log`.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn spawn(command: &mut Command, log: PathBuf) -> Self {
        let output = File::options().create(true).append(true).open(&log).expect("a log file");
        let log_bytes_before = output.metadata().expect("its size").len() as usize;
        command.stdin(Stdio::null()).stdout(output.try_clone().expect("a second handle"));
        Self {
            child: command.stderr(output).spawn().expect("the program starts"),
            log,
            log_bytes_before,
        }
    }

    /// Waits for the end of the process.
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the process to end", || self.status())
    }

    /// Waits until a coordinator listens, or an agent has joined.
    ///
    /// # Panics
    /// If the process ends before.
    #[must_use]
    pub fn ready(mut self) -> Self {
        wait_until("the service to be ready", || {
            assert_eq!(self.status(), None, "the service has ended");
            let output = self.output();
            output.contains("; Ctrl-C stops it") || output.contains(" is connected")
        });
        self
    }

    fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process can be waited for")
    }

    /// Starts `program` in a terminal that is closed at once, so that all its output fails.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn start_without_terminal(program: &Path, args: &[&str]) -> Self {
        // Under `nohup` the program would inherit that SIGHUP is ignored.
        let mut command = command("env");
        command.arg("--default-signal=HUP").arg(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        // Closes this end of both pipes.
        (child.stdout, child.stderr) = (None, None);
        Self { child, log: PathBuf::new(), log_bytes_before: 0 }
    }

    /// Sends SIGHUP, as a closing terminal does, and waits for the end of the process.
    ///
    /// # Panics
    /// If the process cannot be signalled.
    pub fn hang_up(&mut self) -> ExitStatus {
        let pid = i32::try_from(self.child.id()).expect("a process number");
        kill(Pid::from_raw(pid), Signal::SIGHUP).expect("it runs");
        self.wait()
    }

    /// Returns the process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process with SIGKILL, which simulates a power failure.
    pub fn kill_9(&mut self) {
        // The process may already have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Returns the output so far.
    #[must_use]
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&self.whole_log()[self.log_bytes_before..]).into_owned()
    }

    fn whole_log(&self) -> Vec<u8> {
        fs::read(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_9();
        if std::thread::panicking() {
            eprintln!("── {}\n{}", self.log.display(), String::from_utf8_lossy(&self.whole_log()));
        }
    }
}
