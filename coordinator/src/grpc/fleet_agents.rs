//! Requests of users about agents.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::AgentSwitch;
use fleetune_scheduler::state::{Command, Refusal};
use fleetune_shared::agent_history::{AgentHistoryQuery, MachineHistory};
use fleetune_shared::view::AgentView;
use fleetune_shared::{AgentName, Role};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply, undoable};
use crate::coordinator::Coordinator;
use crate::requests::{Caller, Identity, agent_histories, once, views};

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::LIST_AGENTS, list)
        .unary(routes::GET_AGENT_HISTORIES, histories)
        .unary(routes::DRAIN_AGENT, drain)
        .unary(routes::PAUSE_AGENT, pause)
        .unary(routes::FORGET_AGENT, forget)
}

async fn list(coordinator: Arc<Coordinator>, call: Call<()>) -> Reply<Vec<AgentView>> {
    views::read(&coordinator, &call.caller, |views| views.agents()).await
}

async fn histories(
    coordinator: Arc<Coordinator>,
    call: Call<AgentHistoryQuery>,
) -> Reply<Vec<MachineHistory>> {
    agent_histories::read(&coordinator, &call.caller, call.request).await
}

async fn drain(coordinator: Arc<Coordinator>, call: Call<AgentSwitch>) -> Reply<AgentView> {
    let AgentSwitch { agent, is_on: draining } = call.request;
    call.caller.set_subject(undoable(agent.as_str(), !draining));
    let command = Command::Drain { agent: agent.clone(), draining };
    update(&coordinator, &call.caller, agent, command).await
}

pub(super) async fn pause(
    coordinator: Arc<Coordinator>,
    call: Call<AgentSwitch>,
) -> Reply<AgentView> {
    let AgentSwitch { agent, is_on: paused } = call.request;
    call.caller.set_subject(undoable(agent.as_str(), !paused));
    if !matches!(call.caller.identity(), Identity::Agent(own) if *own == agent) {
        call.caller.require(Role::Admin, "pause other agents")?;
    }
    let command = Command::Pause { agent: agent.clone(), paused };
    update(&coordinator, &call.caller, agent, command).await
}

/// Removes an agent. Returns an error if it is connected.
async fn forget(coordinator: Arc<Coordinator>, call: Call<AgentName>) -> Reply<()> {
    let Call { caller, request: agent, .. } = call;
    caller.set_subject(&agent);
    let is_connected = coordinator.sessions.with_liveness(|it| it.is_connected(&agent));
    if is_connected && once::receipt(&coordinator, &caller).is_none() {
        return Err(Refusal::Connected(agent).into());
    }
    let now_ms = coordinator.clock.now_ms();
    once::propose(&coordinator, &caller, Command::Forget { agent, now_ms }).await
}

/// Proposes a command for an agent and returns the agent's new view.
async fn update(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: AgentName,
    command: Command,
) -> Reply<AgentView> {
    once::propose(coordinator, caller, command).await?;
    let agents = views::read(coordinator, caller, |views| views.agents()).await?;
    let agent = agents.into_iter().find(|agent| agent.name == name);
    Ok(agent.ok_or(Refusal::UnknownAgent(name))?)
}
