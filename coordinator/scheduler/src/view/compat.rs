//! Functions of release 7ebb097.

use fleetune_shared::view::{FleetView, JobPhase};

use super::{agents, listed};
use crate::Liveness;
use crate::explain::ExplainContext;
use crate::state::{Phase, State};

/// Returns the phase without its data.
#[must_use]
pub fn phase(phase: &Phase) -> JobPhase {
    phase.kind()
}

/// Returns all agents, and all jobs in `jobs`, oldest first. `ended` and `sweeps` are empty.
#[must_use]
pub fn fleet(state: &State, liveness: &Liveness) -> FleetView {
    let context = ExplainContext::new(state, liveness);
    let count = |phase| state.in_phase(phase).len() as u64;
    FleetView {
        agents: agents(state, liveness),
        jobs: state
            .jobs()
            .filter(|job| !job.is_worker())
            .map(|job| listed(&context, job))
            .collect(),
        queued: count(JobPhase::Queued),
        succeeded: count(JobPhase::Succeeded),
        failed: count(JobPhase::Failed),
        ended: Vec::new(),
        sweeps: Vec::new(),
    }
}
