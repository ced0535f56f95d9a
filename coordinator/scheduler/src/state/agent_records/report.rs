//! Histories of agents for clients.

use fleetune_shared::agent_history::{AgentHistoryQuery, AgentTime, MachineHistory};
use fleetune_shared::{AgentName, Day};

use super::AgentRecord;
use super::calendar::monday;
use super::incidents::INCIDENTS_MAX;
use crate::state::{Refusal, State};

/// Returns the selected histories up to the state's time, sorted by name. They have the messages of
/// all users' jobs.
///
/// # Errors
/// If the query names an agent that the fleet does not have.
pub fn agent_histories(
    state: &State,
    query: &AgentHistoryQuery,
) -> Result<Vec<MachineHistory>, Refusal> {
    let Some(name) = &query.agent else {
        let sums = |name| MachineHistory { periods: Vec::new(), ..history(state, name, query) };
        return Ok(state.agents.keys().map(sums).collect());
    };
    state.agent(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
    Ok(vec![history(state, name, query)])
}

fn history(state: &State, name: &AgentName, query: &AgentHistoryQuery) -> MachineHistory {
    let day = Day::of(query.since_ms);
    let since = if query.by_week { Day(monday(day.0)) } else { day };
    let mut history = MachineHistory {
        agent: name.clone(),
        known_since_ms: None,
        since_ms: since.start_ms(),
        total: AgentTime::default(),
        periods: Vec::new(),
        incidents: Vec::new(),
        lacks_incidents: false,
    };
    let Some(record) = state.agent_records.by_agent.get(name) else { return history };
    let mut record = AgentRecord::clone(record);
    record.count_until(state.clock_ms);
    history.known_since_ms = Some(record.calendar.known_since_ms);
    history.periods = record.calendar.periods(since, query.by_week);
    for period in &history.periods {
        history.total += period.time;
        history.since_ms = history.since_ms.min(period.start_ms);
    }
    record.incidents.retain(|incident| incident.at_ms >= history.since_ms);
    history.lacks_incidents = record.incidents.len() >= INCIDENTS_MAX;
    history.incidents = record.incidents;
    history
}
