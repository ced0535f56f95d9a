//! Faults and disappearances, found by comparing an agent before and after an entry about it.

use fleetune_shared::agent_history::{AgentIncident, IncidentKind};
use fleetune_shared::{AgentName, Availability, FailureKind, JobId};

use crate::state::jobs::faults::shorten_error;
use crate::state::{Agent, Command, Entry, Job, Report, State};

/// Maximum number of incidents of an agent. The latest are kept.
pub const INCIDENTS_MAX: usize = 20;

/// The agent that an entry is about, before the entry.
pub(super) struct Subject {
    pub(super) name: AgentName,
    /// Time since its last message, if the entry says that it joins or is lost.
    pub(super) silent_ms: Option<u64>,
    was_present: bool,
    gpu_error: Option<String>,
    jobs: Vec<JobId>,
    /// Incident that it is if the entry ends an attempt.
    loss: Option<(IncidentKind, String)>,
}

/// Returns whether the last offer was that of an agent that shuts down, which reports all memory as
/// used.
pub(super) fn was_stopped(agent: &Agent) -> bool {
    agent.offer.vram_bytes_foreign >= agent.offer.gpu.vram_bytes_total
}

/// Returns the driver's error, also while the agent is paused.
pub(super) fn gpu_error(agent: &Agent) -> Option<String> {
    match &agent.offer.availability {
        error @ (Availability::DriverError { .. } | Availability::GpuLost { .. }) => {
            error.reason(0).map(|reason| shorten_error(&reason))
        }
        _ => None,
    }
}

impl Subject {
    /// Returns `None` unless the entry is about a recorded agent.
    pub(super) fn of(state: &State, entry: &Entry) -> Option<Self> {
        if !state.has_records() {
            return None;
        }
        let command = entry.changes.first()?;
        let (name, loss) = match command {
            Command::Join { agent, .. } if state.jobs_on(agent).any(Job::is_running) => {
                (agent, Some((IncidentKind::Restarted, "was restarted while a job ran")))
            }
            Command::Join { agent, .. } | Command::Offer { agent, .. } => (agent, None),
            Command::AgentLost { agent, .. } => {
                (agent, Some((IncidentKind::Disappeared, "stopped responding")))
            }
            Command::Report {
                agent,
                report:
                    Report::Failed { kind: FailureKind::Machine | FailureKind::Hung, message, .. },
                ..
            } => (agent, Some((IncidentKind::MachineFault, message.as_str()))),
            _ => return None,
        };
        let agent = state.agent(name)?;
        // An agent that this leader has not heard was silent since the gap before the term.
        let silence = entry.clocks.as_ref().map(|reading| reading.silent_ms.unwrap_or(u64::MAX));
        Some(Self {
            name: name.clone(),
            silent_ms: command.may_lose().and(silence),
            was_present: agent.present,
            gpu_error: gpu_error(agent),
            jobs: state.jobs_on(name).map(|job| state.whole_job(job.id)).collect(),
            loss: loss.map(|(kind, message)| (kind, shorten_error(message))),
        })
    }

    /// Returns the incidents that the entry has brought.
    pub(super) fn incidents(&self, state: &State) -> Vec<AgentIncident> {
        let Some(agent) = state.agent(&self.name) else { return Vec::new() };
        let at_ms = state.clock_ms;
        let has_left =
            |id: &JobId| state.jobs_on(&self.name).all(|job| state.whole_job(job.id) != *id);
        let jobs: Vec<_> = self.jobs.iter().copied().filter(has_left).collect();
        let has_disappeared = self.was_present && !agent.present && !was_stopped(agent);
        let mut incidents = Vec::new();
        if (has_disappeared || !jobs.is_empty())
            && let Some((kind, message)) = self.loss.clone()
        {
            incidents.push(AgentIncident { at_ms, kind, message, jobs });
        }
        if let Some(message) = gpu_error(agent)
            && self.gpu_error.as_ref() != Some(&message)
        {
            let kind = IncidentKind::GpuError;
            incidents.push(AgentIncident { at_ms, kind, message, jobs: Vec::new() });
        }
        incidents
    }
}
