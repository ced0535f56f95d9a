//! The stream of a job's metrics, and the pause of an agent of version 0.8.0.

use std::sync::Arc;

use fleetune_proto::routes::messages::AgentSwitch;
use fleetune_proto::v1::{self, fleet_server};
use fleetune_shared::JobId;

use super::access::agent_name;
use super::service::{Call, Reply, service};
use super::streams::Streams;
use super::{Stream, fleet_agents, jobs, watch};
use crate::coordinator::Coordinator;

pub(super) struct Fleet(pub(super) Arc<Coordinator>, pub(super) Streams);

service!(fleet_server::Fleet for Fleet {
    metrics(v1::JobRequest) -> Stream<v1::StepMetrics> as MetricsStream;
    pause(v1::PauseRequest) -> v1::Agent;
});

impl Fleet {
    async fn metrics(&self, call: Call<v1::JobRequest>) -> Reply<Stream<v1::StepMetrics>> {
        let id = JobId(call.request.job);
        jobs::require_read(&self.0, &call.caller, id, "read its metrics").await?;
        self.1.spawn(|sender| watch::metrics(Arc::clone(&self.0), id, sender))
    }

    async fn pause(&self, call: Call<v1::PauseRequest>) -> Reply<v1::Agent> {
        let Call { caller, request, metadata } = call;
        let request = AgentSwitch { agent: agent_name(request.agent)?, is_on: request.paused };
        let call = Call { caller, request, metadata };
        let agent = fleet_agents::pause(Arc::clone(&self.0), call).await?;
        Ok(v1::Agent {
            name: agent.name.into(),
            connected: agent.connected,
            draining: agent.draining,
            offer: Some(agent.offer.into()),
            vram_bytes_reserved: agent.vram_bytes_reserved.0,
            vram_bytes_available: agent.vram_bytes_available.0,
            jobs: agent.jobs.into_iter().map(|job| job.0).collect(),
            telemetry: agent.telemetry.map(Into::into),
            version: agent.version,
        })
    }
}
