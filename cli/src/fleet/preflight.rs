//! Link between a coordinator and the engine's preflight.

use fleetune_agent::{own_program, preflight_confined};
use fleetune_coordinator::PreflightRunner;

/// Runs this program as the child.
pub(crate) const PREFLIGHT: PreflightRunner =
    |root, jobs| Box::pin(async move { preflight_confined(&own_program(), &root, jobs).await });
