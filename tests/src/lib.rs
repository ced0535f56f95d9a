//! Helpers for end-to-end tests: a sandbox of real processes, a throughput benchmark, and the paths
//! of fixtures.

mod command;
pub mod lab;
pub mod network;
mod process;
pub mod rate;
mod sandbox;
mod stalling_line;
mod trainers;
mod wait;
mod webhook;

use std::path::PathBuf;

pub use command::{command, command_at_home};
pub use fleetune_test_support::{reserved_address, unreachable_url};
pub use process::Process;
pub use sandbox::Sandbox;
pub use stalling_line::StallingLine;
pub use trainers::FrozenTrainer;
pub use wait::{TIMEOUT, wait_for, wait_for_end, wait_until};
pub use webhook::{json_server, webhook};

/// Returns the path of a file or folder in `tests/fixtures`.
#[must_use]
pub fn fixture(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name)
}

/// Returns the path of a file or folder in the demo's assets.
#[must_use]
pub fn demo_asset(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../cli/assets/demo").join(name)
}
