//! Machines, hours and host memory that agents report.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::protocol::version_in;
use fleetune_proto::v1::{self, agent_sites_server};
use fleetune_scheduler::state::host_links::host_bytes_of_programs;
use fleetune_shared::agent_site::AgentSite;
use fleetune_shared::protocol::{ProgramVersion, mismatch};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;

pub(super) struct AgentSites(pub(super) Arc<Coordinator>);

service!(agent_sites_server::AgentSites for AgentSites {
    report(v1::Json) -> v1::Json;
});

impl AgentSites {
    async fn report(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let mut site: AgentSite = from_json(&call.request)?;
        call.caller.require_name(&site.agent)?;
        site.check().map_err(Error::Invalid)?;
        // Only the leader will get the session.
        self.0.node.read_barrier().await?;
        let of_programs = |used| self.0.state(|it| host_bytes_of_programs(it, &site.agent, used));
        site.host_link.programs_bytes = site.host_bytes_used.and_then(of_programs);
        let has_session = self.0.sessions.with_liveness(|it| it.is_connected(&site.agent));
        self.0.sessions.expect_site(site);
        let version = version_in(call.metadata.as_ref()).map_err(Error::Invalid)?;
        // Agents of every version write this error to their log, and open their session all the same.
        match mismatch(("the agent", version), ("the coordinator", ProgramVersion::OWN)) {
            Some(upgrade) if !has_session => {
                Err(Error::Invalid(format!("it gets no new job, because {upgrade}")))
            }
            _ => Ok(to_json(&())),
        }
    }
}
