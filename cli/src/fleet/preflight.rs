//! Link between a coordinator and the engine's preflight.

use fleetune_agent::own_program;
use fleetune_agent::preflight::preflight_confined;
use fleetune_coordinator::PreflightRunner;

/// Runs this program as the child.
pub(crate) const PREFLIGHT: PreflightRunner = |root, jobs, may_lack_sandbox| {
    Box::pin(async move { preflight_confined(&own_program(), &root, jobs, may_lack_sandbox).await })
};
