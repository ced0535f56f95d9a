//! Sessions known only to the leader. They are not replicated: a new leader starts with none and
//! adds agents as they connect.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::AgentName;

use crate::state::Agent;

/// Time of the last contact with each agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Liveness {
    /// Start of this leader's term. Silence is measured from then at the earliest.
    pub leader_since_ms: u64,
    /// Agents with an open session.
    pub connected: BTreeSet<AgentName>,
    /// Time at which each open session began. The log has the agent's join only later.
    pub opened_ms: BTreeMap<AgentName, u64>,
    /// Time of the last contact with each agent under this leader.
    pub last_contact_ms: BTreeMap<AgentName, u64>,
}

impl Liveness {
    /// Returns whether the agent has an open session.
    #[must_use]
    pub fn is_connected(&self, agent: &AgentName) -> bool {
        self.connected.contains(agent)
    }

    /// Returns whether the agent has an open session and the log does not record it as lost.
    pub(crate) fn is_online(&self, agent: &Agent) -> bool {
        agent.present && self.is_connected(&agent.name)
    }

    /// Returns the time of the last contact with the agent: the current time if its session is
    /// open, 0 if there was none.
    #[must_use]
    pub fn last_contact_ms(&self, agent: &AgentName) -> u64 {
        self.last_contact_ms.get(agent).copied().unwrap_or(0)
    }

    /// Returns whether a process may use the agent's name. A process with another data folder or
    /// machine was started from a copy of the agent's data. It is admitted only after the agent was
    /// silent for one lease, otherwise both would fence each other's attempts forever.
    #[must_use]
    pub fn admits(&self, agent: &Agent, instance: u64, lease_ms: u64, now_ms: u64) -> bool {
        let same = agent.instance == instance || agent.instance == 0 || instance == 0;
        same || !agent.present || self.silence_ms(&agent.name, now_ms) > lease_ms
    }

    /// Shifts all times by `step_ms`, after the clock was set.
    pub fn move_times(&mut self, step_ms: i64) {
        let contacts = self.last_contact_ms.values_mut().chain(self.opened_ms.values_mut());
        for ms in contacts.chain([&mut self.leader_since_ms]) {
            *ms = ms.saturating_add_signed(step_ms);
        }
    }

    /// Returns how long the agent has been silent.
    #[must_use]
    pub fn silence_ms(&self, agent: &AgentName, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.last_contact_ms(agent).max(self.leader_since_ms))
    }
}
