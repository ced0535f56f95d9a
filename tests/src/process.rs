//! Process of the binary under test. It is killed when its handle is dropped, and its output is
//! written to a file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub struct Process {
    child: Child,
    log: PathBuf,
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
        let output = File::options().create(true).append(true).open(&log).expect("a log file");
        let child = Command::new(program)
            .args(args)
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("a second handle"))
            .stderr(output)
            .spawn()
            .expect("the program starts");
        Self { child, log }
    }

    /// Returns a handle of a process whose output is written to `log`.
    #[must_use]
    pub fn of(child: Child, log: PathBuf) -> Self {
        Self { child, log }
    }

    /// Waits for the end of the process.
    ///
    /// # Panics
    /// If it does not end within `limit`.
    pub fn wait(&mut self, limit: Duration) -> ExitStatus {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("the process can be waited for") {
                return status;
            }
            assert!(begun.elapsed() < limit, "the process did not end within {limit:?}");
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Starts `program` in a terminal that is closed at once, so that all its output fails.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn start_without_terminal(program: &Path, args: &[&str]) -> Self {
        // Under `nohup` the program would inherit that SIGHUP is ignored.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        // Closes this end of both pipes.
        (child.stdout, child.stderr) = (None, None);
        Self { child, log: PathBuf::new() }
    }

    /// Sends SIGHUP, as a closing terminal does, and waits for the end of the process.
    ///
    /// # Panics
    /// If the process cannot be signalled, or does not end within `limit`.
    pub fn hang_up(&mut self, limit: Duration) -> ExitStatus {
        let pid = i32::try_from(self.child.id()).expect("a process number");
        kill(Pid::from_raw(pid), Signal::SIGHUP).expect("it runs");
        let since = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("its status") {
                return status;
            }
            assert!(since.elapsed() < limit, "the process outlives its terminal");
            thread::sleep(Duration::from_millis(20));
        }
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
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_9();
        if std::thread::panicking() {
            eprintln!("── {}\n{}", self.log.display(), self.output());
        }
    }
}
