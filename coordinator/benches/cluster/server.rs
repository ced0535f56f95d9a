//! Process of a server, and waiting for servers.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::Result;

/// Time limit of everything that is not measured.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Process that is killed when its handle is dropped.
pub(crate) struct Server {
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts a process whose stderr replaces the file `log`.
    pub(crate) fn start(command: &mut Command, log: PathBuf) -> Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?);
        let program = command.get_program().display().to_string();
        let child = command.spawn().map_err(|error| format!("cannot start {program}: {error}"))?;
        Ok(Self { child, log })
    }

    pub(crate) fn output(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.log)?)
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().cast_signed()), signal)?)
    }

    /// Kills the process and waits for its end.
    pub(crate) fn end(&mut self) {
        // The process may already have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Returns the CPU time so far, in steps of 10 ms.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id()))?;
        // utime and stime are the 12th and 13th field after the program's name.
        let (_, fields) = stat.rsplit_once(") ").ok_or("a process has no name in /proc")?;
        let time = |ticks: &str| Ok(Duration::from_millis(10) * ticks.parse()?);
        fields.split(' ').skip(11).take(2).map(time).sum()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}

/// Calls `ask` until it succeeds. Returns its last error after [`TIMEOUT`].
pub(crate) async fn until<T, F>(what: &str, ask: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let begun = Instant::now();
    loop {
        match tokio::time::timeout(TIMEOUT, ask()).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(_)) if begun.elapsed() < TIMEOUT => {}
            Ok(Err(error)) => return Err(format!("waited in vain for {what}: {error}").into()),
            Err(_) => return Err(format!("waited in vain for {what}: no answer").into()),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
