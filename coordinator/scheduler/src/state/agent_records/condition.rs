//! The one condition in which an agent is at each moment.

use fleetune_shared::agent_status::ShownStatus;
use serde::{Deserialize, Serialize};

use crate::state::{Agent, State};

/// See the fields of [`fleetune_shared::agent_history::AgentTime`]. Snapshots store times in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AgentCondition {
    Jobs,
    Booked,
    Idle,
    Owner,
    Drained,
    Faulty,
    Offline,
    /// A temporary agent between two allocations. This time is not stored.
    Returned,
}

impl State {
    /// Returns the condition of an agent. Unlike in its status, jobs and bookings come before any
    /// reason to leave the GPU, because they hold it until they end.
    pub(super) fn condition(&self, agent: &Agent, now_ms: u64) -> AgentCondition {
        let is_booked = self.booking_on(&agent.name).is_some();
        match ShownStatus::of_gpu(agent.availability(now_ms)) {
            _ if !agent.present && self.is_temporary(&agent.name) => AgentCondition::Returned,
            _ if !agent.present => AgentCondition::Offline,
            _ if agent.allocations.jobs() > 0 => AgentCondition::Jobs,
            _ if is_booked => AgentCondition::Booked,
            ShownStatus::Unavailable => AgentCondition::Owner,
            ShownStatus::Faulty => AgentCondition::Faulty,
            _ if agent.draining => AgentCondition::Drained,
            _ => AgentCondition::Idle,
        }
    }
}
