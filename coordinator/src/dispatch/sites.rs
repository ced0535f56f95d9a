//! Owners' hours and measured buses on their way from the sessions to the log, from which all plans read them.

use fleetune_scheduler::state::host_links::logged_host_link;
use fleetune_scheduler::state::lent_hours::has_other_hours;
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::AgentName;
use fleetune_shared::agent_site::AgentSite;

use crate::coordinator::Coordinator;

/// Returns the command that gives the log a fact of an agent's site, unless the log has it.
type Change = fn(&State, &AgentName, &AgentSite) -> Option<Command>;

const FACTS: [Change; 2] = [other_hours, other_host_link];

/// Proposes the reported facts that the log lacks.
pub(super) async fn record(coordinator: &Coordinator) {
    for change in FACTS {
        let commands = coordinator.state(|state| {
            coordinator.sessions.changes_of_sites(|agent, site| change(state, agent, site))
        });
        for command in commands {
            if let Err(error) = coordinator.propose(&command).await {
                return tracing::warn!(%error, "an agent's hours or bus did not reach the log");
            }
        }
    }
}

fn other_hours(state: &State, agent: &AgentName, site: &AgentSite) -> Option<Command> {
    let hours = site.hours.as_ref();
    has_other_hours(state, agent, hours)
        .then(|| Command::LentHours { agent: agent.clone(), hours: hours.cloned() })
}

fn other_host_link(state: &State, agent: &AgentName, site: &AgentSite) -> Option<Command> {
    let link = site.host_link;
    (logged_host_link(state, agent)? != link)
        .then(|| Command::HostLink { agent: agent.clone(), link })
}
