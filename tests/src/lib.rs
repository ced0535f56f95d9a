//! Helpers for end-to-end tests: a sandbox of real processes, a throughput benchmark, and the paths
//! of fixtures.

pub mod lab;
pub mod network;
mod process;
pub mod rate;
mod sandbox;
mod slow_line;
mod webhook;

use std::path::PathBuf;

pub use process::Process;
pub use sandbox::{Sandbox, free_address};
pub use slow_line::slow_line;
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
