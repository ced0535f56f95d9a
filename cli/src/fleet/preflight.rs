//! Link between a coordinator and the engine's preflight.

use std::path::Path;

use fleetune_coordinator::PreflightRunner;

/// Runs this program as the child, also if an upgrade has replaced its file.
pub(crate) const PREFLIGHT: PreflightRunner = |root, jobs| {
    let program = Path::new("/proc/self/exe");
    Box::pin(async move { fleetune_agent::preflight_confined(program, &root, jobs).await })
};
