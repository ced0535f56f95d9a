//! Owners' hours and measured buses on their way from the sessions to the log, from which all plans read them.

use fleetune_scheduler::state::State;
use fleetune_scheduler::state::host_links::logged_host_link;
use fleetune_scheduler::state::lent_hours::has_other_hours;
use fleetune_scheduler::state::log::operation::Operation;
use fleetune_shared::AgentName;
use fleetune_shared::agent_site::AgentSite;

use crate::coordinator::Coordinator;

/// Returns the operation that gives the log a fact of an agent's site, unless the log has it.
type Change = fn(&State, &AgentName, &AgentSite) -> Option<Operation>;

const FACTS: [Change; 2] = [other_hours, other_host_link];

/// Proposes the reported facts that the log lacks.
pub(super) async fn record(coordinator: &Coordinator) {
    for change in FACTS {
        let operations = coordinator.state(|state| {
            coordinator.sessions.changes_of_sites(|agent, site| change(state, agent, site))
        });
        for operation in operations {
            let entry = coordinator.operation_entry(operation);
            if let Err(error) = coordinator.propose_entry(&entry).await {
                return tracing::warn!(%error, "an agent's hours or bus did not reach the log");
            }
        }
    }
}

fn other_hours(state: &State, agent: &AgentName, site: &AgentSite) -> Option<Operation> {
    let hours = site.hours.as_ref();
    has_other_hours(state, agent, hours)
        .then(|| Operation::LentHours { agent: agent.clone(), hours: hours.cloned() })
}

fn other_host_link(state: &State, agent: &AgentName, site: &AgentSite) -> Option<Operation> {
    let link = site.host_link;
    (logged_host_link(state, agent)? != link)
        .then(|| Operation::HostLink { agent: agent.clone(), link })
}
