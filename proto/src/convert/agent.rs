//! Conversion of an agent's view, for the reply of `Fleet/Pause`.

use fleetune_shared::Accuracy;
use fleetune_shared::view::AgentView;

use super::convert_struct;
use crate::v1;

convert_struct! {
    infallible Accuracy, Accuracy:
    attempts, out_of_memory, compared, error_median, error_p90, wasted_mib_s,
}

impl From<AgentView> for v1::Agent {
    fn from(agent: AgentView) -> Self {
        Self {
            name: agent.name.into(),
            connected: agent.connected,
            draining: agent.draining,
            offer: Some(agent.offer.into()),
            vram_bytes_reserved: agent.vram_bytes_reserved.0,
            vram_bytes_available: agent.vram_bytes_available.0,
            jobs: agent.jobs.into_iter().map(|job| job.0).collect(),
            telemetry: agent.telemetry.map(Into::into),
            accuracy: Some(agent.accuracy.into()),
            version: agent.version,
        }
    }
}
