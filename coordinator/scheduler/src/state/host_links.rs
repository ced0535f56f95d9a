//! Buses and host memory that agents have measured, by which plans size and time streamed blocks.

use fleetune_estimate::internal::{StreamingLevel, host_reserve_beyond_need};
use fleetune_shared::internal::{HOST_BYTES_CHANGE_MIN, HostLink};
use fleetune_shared::{AgentName, ByteSize};

use super::State;
use super::effect::{Effect, Outcome, done};
use super::queue::fit::host_bytes_of_jobs;

/// Lowest level at which members read the [`HostLink`] of an agent.
pub const HOST_LINK_LEVEL: u32 = 6;

/// Returns what the log has for an agent; `None` if it is not listed.
#[must_use]
pub fn logged_host_link(state: &State, agent: &AgentName) -> Option<HostLink> {
    state.agent(agent).map(|_| state.host_link(agent))
}

/// Returns the memory that other programs take on an agent's machine, of which `used` is not available.
///
/// A job may not have taken its share yet, so the logged value stays while the reading allows it. For example,
/// beside a job of 17 GiB, 4 GiB of programs stay 4 GiB with any reading from 4 to 21 GiB.
#[must_use]
pub fn host_bytes_of_programs(state: &State, agent: &AgentName, used: ByteSize) -> ByteSize {
    let of_jobs = state.agent(agent).map_or(0, |agent| host_bytes_of_jobs(state, agent).0);
    let logged = state.host_link(agent).programs_bytes.unwrap_or_default().0;
    let now = logged.clamp(used.0.saturating_sub(of_jobs), used.0);
    ByteSize(if logged.abs_diff(now) < HOST_BYTES_CHANGE_MIN { logged } else { now })
}

impl State {
    /// Returns what an agent has measured. That is nothing for an older agent, and while a coordinator
    /// is older.
    pub(crate) fn host_link(&self, agent: &AgentName) -> HostLink {
        self.host_links.get(agent).copied().unwrap_or_default()
    }

    /// Returns the memory that must stay free for the owner of an agent's machine while a job runs there at
    /// `level`, beyond the job's own need. Jobs of one machine have this reserve in common.
    pub(crate) fn host_reserve(
        &self,
        agent: &AgentName,
        level: Option<StreamingLevel>,
    ) -> ByteSize {
        let level = level.filter(|_| self.host_link(agent).whole_machine);
        level.map_or(ByteSize(0), |it| host_reserve_beyond_need(&it.host))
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
