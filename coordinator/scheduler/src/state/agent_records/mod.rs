//! History of each agent: its time by condition, and its incidents.
//!
//! ```text
//!   entry ──▶ transition ──▶ `condition` of its agents ── changed? ──▶ the time since goes to its days
//!   step of the date ──────▶ all agents are counted up to the step, and continue after it
//! ```
//!
//! The history needs no entries of its own, and counts only time that a leader has measured. It
//! begins with [`RecordChange::Begin`], so a released log gives the released state. The record of
//! an agent goes with the agent.

pub(crate) mod calendar;
mod condition;
pub(crate) mod incidents;
pub mod news;
pub mod report;

use std::collections::BTreeMap;

use fleetune_shared::agent_history::AgentIncident;
use fleetune_shared::{AgentName, Day};
use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize};

use crate::state::clone_on_write::CloneOnWrite;
use crate::state::effect::{Outcome, done};
use crate::state::log::record_change::{AgentStanding, RecordChange};
use crate::state::{Agent, Applied, Command, Entry, State};
use calendar::AgentCalendar;
use condition::AgentCondition;
use incidents::{INCIDENTS_MAX, Subject};

/// Histories of all agents.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct AgentRecords {
    has_begun: bool,
    #[serde(deserialize_with = "read_records")]
    by_agent: OrdMap<AgentName, CloneOnWrite<AgentRecord>>,
}

fn read_records<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<OrdMap<AgentName, CloneOnWrite<AgentRecord>>, D::Error> {
    let records = BTreeMap::<AgentName, AgentRecord>::deserialize(from)?;
    Ok(records.into_iter().map(|(name, record)| (name, CloneOnWrite::from(record))).collect())
}

impl AgentRecords {
    pub(in crate::state) fn is_empty(&self) -> bool {
        !self.has_begun
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct AgentRecord {
    /// Condition since `counted_ms`.
    condition: AgentCondition,
    /// Date up to which the time is in the calendar.
    counted_ms: u64,
    calendar: AgentCalendar,
    /// Oldest first.
    incidents: Vec<AgentIncident>,
    /// Standing in the last notification.
    notified: AgentStanding,
}

impl AgentRecord {
    fn new(condition: AgentCondition, now_ms: u64) -> Self {
        Self {
            condition,
            counted_ms: now_ms,
            calendar: AgentCalendar::new(now_ms),
            incidents: Vec::new(),
            notified: AgentStanding::Well,
        }
    }

    /// Ends the present condition at a date, or at its start if that is later.
    fn enter(&mut self, condition: AgentCondition, at_ms: u64) {
        self.calendar.add(self.condition, self.counted_ms, at_ms);
        self.counted_ms = self.counted_ms.max(at_ms);
        self.condition = condition;
    }

    /// Puts the time up to a date into the calendar.
    fn count_until(&mut self, date_ms: u64) {
        self.enter(self.condition, date_ms);
    }

    fn add_incident(&mut self, incident: AgentIncident) {
        if self.incidents.len() >= INCIDENTS_MAX {
            self.incidents.remove(0);
        }
        self.incidents.push(incident);
    }
}

/// Returns the agents that are looked at after a frequent command; `None` for all. What such a command
/// does to other agents, as when it ends their backoff, is left to `State::has_stale_records`.
fn scope_of(command: &Command) -> Option<Vec<AgentName>> {
    match command {
        Command::Join { agent, .. }
        | Command::Offer { agent, .. }
        | Command::AgentLost { agent, .. }
        | Command::Assign { agent, .. }
        | Command::Report { agent, .. } => Some(vec![agent.clone()]),
        Command::Submit { .. } | Command::BeginTrial { .. } | Command::Annotate { .. } => {
            Some(Vec::new())
        }
        _ => None,
    }
}

/// Returns whether the leader should propose [`RecordChange::Begin`].
#[must_use]
pub fn needs_records(state: &State) -> bool {
    !state.agent_records.has_begun && !state.agents.is_empty()
}

impl State {
    pub(in crate::state) fn change_records(&mut self, change: RecordChange) -> Outcome {
        match change {
            RecordChange::Begin => self.agent_records.has_begun = true,
            RecordChange::Notified { agents, standing } => {
                for name in &agents {
                    if let Some(record) = self.agent_records.by_agent.get_mut(name) {
                        record.notified = standing;
                    }
                }
            }
        }
        done(Vec::new())
    }

    /// Calls `apply` with an entry, and records what has become of the agents.
    pub(in crate::state) fn with_records(
        &mut self,
        entry: Entry,
        apply: fn(&mut Self, Entry) -> Applied,
    ) -> Applied {
        let mut subject = Subject::of(self, &entry);
        let scope = entry.changes.first().and_then(scope_of);
        let is_timed = entry.is_timed();
        let before_ms = self.clock_ms;
        let applied = apply(self, entry);
        if !self.agent_records.has_begun {
            return applied;
        }
        if !is_timed && self.clock_ms != before_ms {
            self.skip_in_records(before_ms, self.clock_ms);
        }
        if applied.reply.is_err() {
            subject = None;
        }
        self.record_conditions(scope.as_deref(), subject.as_ref());
        if let Some(subject) = subject {
            let incidents = subject.incidents(self);
            for incident in incidents {
                if let Some(record) = self.agent_records.by_agent.get_mut(&subject.name) {
                    record.add_incident(incident);
                }
            }
        }
        applied
    }

    /// Records the conditions of the agents in `scope`, or of all.
    fn record_conditions(&mut self, scope: Option<&[AgentName]>, subject: Option<&Subject>) {
        let now_ms = self.clock_ms;
        let change = |agent: &Agent| {
            let condition = self.new_condition(agent, now_ms)?;
            Some((agent.name.clone(), condition))
        };
        let changed: Vec<_> = match scope {
            Some(names) => names.iter().filter_map(|name| change(self.agent(name)?)).collect(),
            None => self.agents().filter_map(change).collect(),
        };
        for (name, condition) in changed {
            let Some(record) = self.agent_records.by_agent.get_mut(&name) else {
                let record = CloneOnWrite::from(AgentRecord::new(condition, now_ms));
                self.agent_records.by_agent.insert(name, record);
                continue;
            };
            // As in the ledger, a lost attempt ends at the agent's last sign of life.
            if record.condition != AgentCondition::Returned
                && let Some(silent_ms) =
                    subject.filter(|it| it.name == name).and_then(|it| it.silent_ms)
            {
                record.enter(AgentCondition::Offline, now_ms.saturating_sub(silent_ms));
            }
            record.enter(condition, now_ms);
        }
        if self.agent_records.by_agent.len() > self.agents.len() {
            let names = self.agent_records.by_agent.keys();
            let gone: Vec<_> = names.filter(|name| self.agent(name).is_none()).cloned().collect();
            for name in &gone {
                self.agent_records.by_agent.remove(name);
            }
        }
    }

    /// Returns an agent's condition if its record lacks it.
    fn new_condition(&self, agent: &Agent, now_ms: u64) -> Option<AgentCondition> {
        let condition = self.condition(agent, now_ms);
        let record = self.agent_records.by_agent.get(&agent.name);
        record.is_none_or(|it| it.condition != condition).then_some(condition)
    }

    /// Returns whether there is an agent whose time is counted.
    pub(in crate::state) fn has_records(&self) -> bool {
        !self.agent_records.by_agent.is_empty()
    }

    /// Returns whether a condition has changed unnoticed, as at the end of a backoff. The leader then
    /// proposes a `Clock`.
    pub(in crate::state) fn has_stale_records(&self, now_ms: u64) -> bool {
        self.has_records() && self.agents().any(|agent| self.new_condition(agent, now_ms).is_some())
    }

    /// Leaves out a step of the date. Days move as those of the ledger do.
    pub(in crate::state) fn skip_in_records(&mut self, measured_ms: u64, date_ms: u64) {
        let is_long = measured_ms.abs_diff(date_ms) >= Day::MS;
        let way_back = if is_long { self.ledger.way_back(measured_ms, date_ms) } else { None };
        let names: Vec<_> = self.agent_records.by_agent.keys().cloned().collect();
        for name in &names {
            let Some(record) = self.agent_records.by_agent.get_mut(name) else { continue };
            record.count_until(measured_ms);
            record.counted_ms = date_ms;
            if let Some(moved) = &way_back {
                record.calendar.move_days(moved, date_ms);
            }
        }
    }
}
