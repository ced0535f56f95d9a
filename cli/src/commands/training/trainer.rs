//! `fleetune trainer`, the child process that agents start.

use std::path::PathBuf;

use clap::Args;

use crate::Failure;

/// Runs one attempt. Reads an order and prints events as JSON lines.
#[derive(Debug, Args)]
pub(crate) struct Trainer {
    /// File with the order
    order: PathBuf,
}

impl Trainer {
    pub(crate) fn run(self) -> Result<(), Failure> {
        // The agent evaluates the exit status.
        Err(Failure::Status(fleetune_agent::run_child(&self.order)))
    }
}
