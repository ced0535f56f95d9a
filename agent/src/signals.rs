//! Signals that ask this process to end.

use std::io;
use std::sync::LazyLock;

use fleetune_system::process::ignores_hangup;
use nix::sys::signal::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

/// Receiver of SIGINT, SIGTERM and SIGHUP.
#[derive(Debug)]
pub struct ShutdownSignals {
    interrupts: unix::Signal,
    terminations: unix::Signal,
    /// `None` under `nohup`.
    hangups: Option<unix::Signal>,
}

impl ShutdownSignals {
    /// Installs the handlers. The signals then no longer end the process.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn catch() -> io::Result<Self> {
        Ok(Self {
            interrupts: signal(SignalKind::interrupt())?,
            terminations: signal(SignalKind::terminate())?,
            hangups: if outlives_terminal() { None } else { Some(signal(SignalKind::hangup())?) },
        })
    }

    /// Waits for the next signal. Cancel-safe.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupts.recv() => Signal::SIGINT,
            _ = self.terminations.recv() => Signal::SIGTERM,
            Some(()) = async { self.hangups.as_mut()?.recv().await } => Signal::SIGHUP,
        }
    }
}

/// Returns whether this process was started with SIGHUP ignored, as by `nohup`. The result is
/// stored, because a signal handler changes the process's state.
#[must_use]
pub fn outlives_terminal() -> bool {
    static IGNORED: LazyLock<bool> = LazyLock::new(ignores_hangup);
    *IGNORED
}
