//! Agents of which the last notification is no longer true. The leader decides when to tell.

use fleetune_shared::agent_history::IncidentKind;
use fleetune_shared::{AgentName, JobId};

use super::AgentRecord;
use super::incidents::{gpu_error, was_stopped};
use crate::state::log::record_change::AgentStanding;
use crate::state::{Agent, State};

/// Difference between an agent and the last notification about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentNews {
    /// Name of the agent.
    pub agent: AgentName,
    /// Standing in the last notification.
    pub notified: AgentStanding,
    /// Present standing.
    pub standing: AgentStanding,
    /// Description of its fault, if it is faulty.
    pub fault: Option<String>,
    /// Jobs that returned to the queue, if it is gone.
    pub jobs: Vec<JobId>,
}

/// Returns the news of all agents but the temporary ones, which come and go.
#[must_use]
pub fn agent_news(state: &State, now_ms: u64) -> Vec<AgentNews> {
    let lasting = state.agents().filter(|agent| !state.is_temporary(&agent.name));
    let of_agent = |agent: &Agent| {
        let record = state.agent_records.by_agent.get(&agent.name)?;
        news_of(agent, record, now_ms)
    };
    lasting.filter_map(of_agent).collect()
}

fn news_of(agent: &Agent, record: &AgentRecord, now_ms: u64) -> Option<AgentNews> {
    let (standing, fault, jobs) = if agent.present {
        let fault = gpu_error(agent).or_else(|| agent.health.backoff(now_ms)?.reason(now_ms));
        let standing = if fault.is_some() { AgentStanding::Faulty } else { AgentStanding::Well };
        (standing, fault, Vec::new())
    } else {
        // An agent that was gone before its history began has no such incident.
        let last = record.incidents.last()?;
        if last.kind != IncidentKind::Disappeared || was_stopped(agent) {
            return None;
        }
        (AgentStanding::Gone, None, last.jobs.clone())
    };
    let notified = record.notified;
    if standing == notified {
        return None;
    }
    Some(AgentNews { agent: agent.name.clone(), notified, standing, fault, jobs })
}
