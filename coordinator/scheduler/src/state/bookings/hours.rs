//! Owners' hours of bookable GPUs. A booking starts only where they leave its whole time.

use fleetune_shared::AgentName;
use fleetune_shared::internal::LentHours;

use crate::state::State;

/// Lowest level at which members read the hours of an agent.
pub const HOURS_LEVEL: u32 = 4;

/// Time that a booking may lose at its end. Without it, one as long as a window would never start,
/// because an agent reports an opening some seconds late.
const SHORTFALL_MS: u64 = 60_000;

impl State {
    /// Returns the hours of a GPU; `None` if it is always lent, or its agent does not tell.
    pub(crate) fn lent_hours(&self, agent: &AgentName) -> Option<&LentHours> {
        self.bookings.lent_hours.get(agent)
    }

    /// Returns the longest time for which a GPU is ever lent, if that is below `duration_ms`.
    pub(super) fn too_short_window_ms(&self, agent: &AgentName, duration_ms: u64) -> Option<u64> {
        self.lent_hours(agent).map(LentHours::longest_ms).filter(|ms| *ms < duration_ms)
    }

    /// Returns for how long a GPU is lent from `start_ms`, if that is too short for a booking of
    /// `duration_ms`.
    pub(crate) fn too_short_rest_ms(
        &self,
        agent: &AgentName,
        start_ms: u64,
        duration_ms: u64,
    ) -> Option<u64> {
        let left_ms = self.lent_hours(agent)?.left_ms(start_ms);
        (left_ms + SHORTFALL_MS < duration_ms).then_some(left_ms)
    }

    /// Stores the hours of an agent. One that is not listed has none.
    pub(in crate::state) fn set_lent_hours(&mut self, agent: &AgentName, hours: Option<LentHours>) {
        match hours.filter(|_| self.agent(agent).is_some()) {
            Some(hours) => self.bookings.lent_hours.insert(agent.clone(), hours),
            None => self.bookings.lent_hours.remove(agent),
        };
    }
}
