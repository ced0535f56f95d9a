//! The request that precedes an agent's session.

use fleetune_shared::agent_site::AgentSite;
use tonic::{Code, Status};

use super::Client;
use crate::convert::json::to_json;
use crate::v1::agent_sites_client::AgentSitesClient;

/// Tells the leader an agent's machine and hours. One before version 0.6.0 does without them.
///
/// # Errors
/// The status of the only attempt, since the agent repeats it together with its session.
pub async fn report_site(client: &Client, site: &AgentSite) -> Result<(), Status> {
    match AgentSitesClient::new(client.transport()).report(to_json(site)).await {
        Err(status) if status.code() != Code::Unimplemented => Err(status),
        _ => Ok(()),
    }
}
