//! Verdict of each GPU on an existing job, with what depends on sessions and the time.

use fleetune_shared::view::GpuVerdict;

use super::ExplainContext;
use crate::placement::open_agents;
use crate::state::queue::admission::{self, AgentStatus};
use crate::state::{Agent, Hosts, Job, ResourceRequest, Room};

impl ExplainContext<'_> {
    /// Returns the verdict of each GPU for an existing job. What its own attempts hold counts as free.
    pub(super) fn verdicts_of(&self, job: &Job) -> Vec<GpuVerdict> {
        let (state, request) = (self.state, ResourceRequest::for_job(job));
        let open = open_agents(state, self.liveness, self.now_ms());
        let avoidance = state.avoidance(&request, open, self.now_ms());
        let hosts = Hosts::for_requests(state, [&request]);
        let is_own = |id| state.whole_job(id) == job.id || id == job.id;
        let verdict = |agent| {
            let room = Room::now(agent, &hosts).without(&is_own).avoiding(avoidance);
            admission::verdict(state, agent, &request, &room, self.status_of(agent))
        };
        state.agents().map(verdict).collect()
    }

    fn status_of(&self, agent: &Agent) -> AgentStatus {
        if !self.liveness.is_online(agent) {
            return AgentStatus::Disconnected;
        }
        self.unavailable_reason(agent).map_or(AgentStatus::Accepting, AgentStatus::Unavailable)
    }

    /// Returns why an agent accepts no jobs now; `None` if it accepts them.
    pub(super) fn unavailable_reason(&self, agent: &Agent) -> Option<String> {
        let by_owner = || agent.availability(self.now_ms()).reason(self.now_ms());
        self.booked_reason(&agent.name).or_else(by_owner)
    }
}
