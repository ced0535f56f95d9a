//! Buses and host memory that agents have measured, by which plans size and time streamed blocks.

use fleetune_estimate::streaming::StreamingLevel;
use fleetune_shared::host_link::{HOST_BYTES_CHANGE_MIN, HostLink};
use fleetune_shared::{AgentName, ByteSize, JobSpec};

use super::effect::{Effect, Outcome, done};
use super::queue::fit::host_bytes_of_jobs;
use super::{Agent, Obstacle, ResourceRequest, Room, State};

/// Returns what the log has for an agent; `None` if it is not listed.
#[must_use]
pub fn logged_host_link(state: &State, agent: &AgentName) -> Option<HostLink> {
    state.agent(agent).map(|_| state.host_link(agent))
}

/// Returns the least memory that other programs take on an agent's machine, of which `used` is not available.
/// `None` if the agent is not listed, since the jobs of its machine are then unknown.
///
/// Each job counts with all that it may take, so no job waits for memory that is free. For example, 12 GiB in
/// use beside a job of 17 GiB that still loads give 0. The trainer's own check covers the rest.
#[must_use]
pub fn host_bytes_of_programs(
    state: &State,
    agent: &AgentName,
    used: ByteSize,
) -> Option<ByteSize> {
    let now = ByteSize(used.0.saturating_sub(host_bytes_of_jobs(state, state.agent(agent)?).0));
    let logged = state.host_link(agent).programs_bytes;
    logged.filter(|it| it.0.abs_diff(now.0) < HOST_BYTES_CHANGE_MIN).or(Some(now))
}

/// Says on how many GPUs a job would wait for the other programs of their machines; `None` for none.
#[must_use]
pub fn programs_note(state: &State, spec: &JobSpec) -> Option<String> {
    let request = Some(ResourceRequest::of(spec)).filter(|it| !it.host.is_none())?;
    state.programs_note(&request, state.agents().filter(|it| it.is_schedulable()))
}

impl State {
    /// Returns whether a request fits an agent, but not beside the other programs of its machine.
    pub(crate) fn waits_for_programs(&self, request: &ResourceRequest, agent: &Agent) -> bool {
        let answer = self.fit(request, &Room::without_jobs(agent));
        matches!(answer, Err(Obstacle::HostBesidePrograms { programs, .. }) if programs.0 > 0)
    }

    /// Returns [`programs_note`] for some agents.
    pub(crate) fn programs_note<'a>(
        &self,
        request: &ResourceRequest,
        agents: impl Iterator<Item = &'a Agent>,
    ) -> Option<String> {
        let fitting =
            Vec::from_iter(agents.filter(|it| self.fit(request, &Room::empty(it)).is_ok()));
        let waiting = fitting.iter().filter(|it| self.waits_for_programs(request, it)).count();
        (waiting > 0).then(|| {
            format!(
                "other programs now use host memory that the job needs, so it cannot start yet on \
                 {waiting} of the GPUs that fit ({} in all); a GPU's owner can free memory",
                fitting.len()
            )
        })
    }

    /// Returns what an agent has measured.
    pub(crate) fn host_link(&self, agent: &AgentName) -> HostLink {
        self.host_links.get(agent).copied().unwrap_or_default()
    }

    /// Returns the memory that must stay free for the owner of an agent's machine while a job runs there at
    /// `level`, beyond the job's own need. Jobs of one machine have this reserve in common.
    ///
    /// Only an agent that reports a whole machine has the reserve. The GPUs that an autoscaler announces or
    /// `demand` asks about report nothing.
    pub(crate) fn host_reserve(
        &self,
        agent: &AgentName,
        level: Option<StreamingLevel>,
    ) -> ByteSize {
        let level = level.filter(|_| self.host_link(agent).whole_machine);
        level.map_or(ByteSize(0), |it| it.host.reserve_beyond_need())
    }

    /// Stores the measurements of an agent. An agent that is not listed has none.
    pub(super) fn set_host_link(&mut self, agent: AgentName, link: HostLink) -> Outcome {
        if link == HostLink::default() || self.agent(&agent).is_none() {
            self.host_links.remove(&agent);
        } else {
            self.host_links.insert(agent, link);
        }
        done(vec![Effect::Replan])
    }
}
