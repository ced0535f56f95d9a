//! Signals that end a loop.

use std::io;

use fleetune_agent::outlives_terminal;
use nix::sys::signal::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::output::Output;

pub(super) struct Signals {
    interrupts: unix::Signal,
    terminations: unix::Signal,
    /// `None` under `nohup`.
    hangups: Option<unix::Signal>,
}

impl Signals {
    pub(super) fn catch() -> io::Result<Self> {
        Ok(Self {
            interrupts: signal(SignalKind::interrupt())?,
            terminations: signal(SignalKind::terminate())?,
            hangups: if outlives_terminal() { None } else { Some(signal(SignalKind::hangup())?) },
        })
    }

    pub(super) async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupts.recv() => Signal::SIGINT,
            _ = self.terminations.recv() => Signal::SIGTERM,
            Some(()) = async { self.hangups.as_mut()?.recv().await } => Signal::SIGHUP,
        }
    }

    /// Waits for two signals. The first may be the one that ended the script.
    pub(super) async fn repeated(&mut self, output: &Output) {
        self.next().await;
        output.note("storing the last weights; press Ctrl-C again to leave at once");
        self.next().await;
    }
}
