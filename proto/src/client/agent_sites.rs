//! The request that precedes an agent's session.

use fleetune_shared::agent_site::AgentSite;
use tonic::Status;

use super::Client;
use crate::convert::json::to_json;
use crate::v1::agent_sites_client::AgentSitesClient;

/// Tells the leader an agent's machine and hours.
///
/// # Errors
/// The status of the only attempt, since the agent repeats it together with its session.
pub async fn report_site(client: &Client, site: &AgentSite) -> Result<(), Status> {
    AgentSitesClient::new(client.transport()).report(to_json(site)).await.map(drop)
}
