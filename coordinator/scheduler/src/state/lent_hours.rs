//! Owners' hours of GPUs, by which bookings and moves choose one.

use fleetune_shared::AgentName;
use fleetune_shared::lent_hours::LentHours;

use super::State;
use super::effect::{Effect, Outcome, done};

/// Returns whether an agent is listed, and the log has other hours for it than the `reported` ones.
#[must_use]
pub fn has_other_hours(state: &State, agent: &AgentName, reported: Option<&LentHours>) -> bool {
    state.lent_hours.get(agent) != reported && state.agent(agent).is_some()
}

impl State {
    /// Returns the first time from `at_ms` on at which a GPU is not lent; `None` if it always is, or
    /// its agent does not tell.
    pub(crate) fn lent_until_ms(&self, agent: &AgentName, at_ms: u64) -> Option<u64> {
        Some(at_ms.saturating_add(self.lent_hours.get(agent)?.left_ms(at_ms)))
    }

    /// Stores the hours of an agent. One that is not listed has none.
    pub(super) fn set_lent_hours(&mut self, agent: AgentName, hours: Option<LentHours>) -> Outcome {
        match hours.filter(|_| self.agent(&agent).is_some()) {
            Some(hours) => self.lent_hours.insert(agent, hours),
            None => self.lent_hours.remove(&agent),
        };
        done(vec![Effect::Replan])
    }
}
