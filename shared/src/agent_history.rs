//! History of an agent, as clients get it: its time by condition, and its incidents.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::{AgentName, JobId};

/// Selection of [`MachineHistory`] values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentHistoryQuery {
    /// The only agent. Without one, the reply has all agents, but not their periods.
    pub agent: Option<AgentName>,
    /// A time in the first day, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Whether the periods are weeks also where days are stored.
    pub by_week: bool,
}

/// Time of an agent in milliseconds. Each moment that a leader has measured is in one field, except
/// for the time between the allocations of a temporary agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentTime {
    /// At least one job had memory reserved.
    pub jobs_ms: u64,
    /// A user had booked the GPU.
    pub booked_ms: u64,
    /// The GPU was offered and had no work.
    pub idle_ms: u64,
    /// The owner was active or had paused the agent, or it was outside the available hours.
    pub owner_ms: u64,
    /// The agent was drained and had no jobs left.
    pub drained_ms: u64,
    /// The GPU had an error or was too hot, or the agent was in backoff.
    pub faulty_ms: u64,
    /// The agent was stopped or did not answer.
    pub offline_ms: u64,
}

impl AgentTime {
    /// Returns the time for which the fleet had the GPU, used or idle.
    #[must_use]
    pub fn offered_ms(&self) -> u64 {
        self.jobs_ms + self.booked_ms + self.idle_ms
    }
}

impl AddAssign for AgentTime {
    fn add_assign(&mut self, other: Self) {
        self.jobs_ms += other.jobs_ms;
        self.booked_ms += other.booked_ms;
        self.idle_ms += other.idle_ms;
        self.owner_ms += other.owner_ms;
        self.drained_ms += other.drained_ms;
        self.faulty_ms += other.faulty_ms;
        self.offline_ms += other.offline_ms;
    }
}

/// A day, or a week from Monday, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentPeriod {
    /// Start in milliseconds since the Unix epoch.
    pub start_ms: u64,
    /// Length: 1 or 7.
    pub days: u32,
    /// Time of the agent in it.
    pub time: AgentTime,
}

/// Kind of an [`AgentIncident`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentKind {
    /// An attempt failed or hung because of the machine.
    MachineFault,
    /// The agent came back without a job that had run.
    Restarted,
    /// The driver reported an error, or did not answer.
    GpuError,
    /// The agent stopped responding.
    Disappeared,
    /// A kind of a later version.
    #[serde(other)]
    Other,
}

/// Fault or disappearance of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentIncident {
    /// Time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Kind of the incident.
    pub kind: IncidentKind,
    /// One line. That of a machine fault is as private as its job.
    pub message: String,
    /// Jobs whose attempts it ended.
    pub jobs: Vec<JobId>,
}

/// History of one agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineHistory {
    /// Name of the agent.
    pub agent: AgentName,
    /// Start of what is stored; `None` until the history has begun.
    pub known_since_ms: Option<u64>,
    /// Start of the first day that counts. A week that is stored as one sum counts whole.
    pub since_ms: u64,
    /// Sum of all periods.
    pub total: AgentTime,
    /// Periods with measured time, oldest first.
    pub periods: Vec<AgentPeriod>,
    /// Incidents since `since_ms`, oldest first.
    pub incidents: Vec<AgentIncident>,
    /// Whether older incidents since `since_ms` may have been dropped.
    pub lacks_incidents: bool,
}
