//! Autoscalers that have announced which GPUs they can bring.

use fleetune_shared::GpuFamily;
use fleetune_shared::demand::{ALLOCATION_LABEL, autoscaler_of};
use serde::{Deserialize, Serialize};

use super::agent::Agent;

/// Latest announcement of an autoscaler.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Autoscaler {
    /// User who runs it; empty in a fleet without users.
    pub(crate) user: String,
    /// Agent like those of its allocations, under the autoscaler's name.
    pub(crate) agent: Agent,
    /// Whether the memory of that agent's GPU is known. Otherwise it is enough for any job.
    pub(crate) is_sized: bool,
    pub(crate) allocations_max: u32,
    /// Whether several submissions or allocations in a row have failed.
    pub(crate) is_failing: bool,
    /// Date of the announcement. Only `State::age_ms` tells its age.
    pub(crate) seen_ms: u64,
    /// Measured time for which the announcement counts.
    pub(crate) kept_ms: u64,
}

impl Autoscaler {
    /// Returns the allocation in which an agent runs or ran, if an autoscaler of this name made it.
    pub(crate) fn allocation_of<'a>(&self, agent: &'a Agent) -> Option<&'a str> {
        let labels = agent.offer.labels.iter();
        let mut allocations = labels.filter_map(|label| label.strip_prefix(ALLOCATION_LABEL));
        allocations.find(|name| autoscaler_of(name) == Some(self.agent.name.as_str()))
    }

    /// Returns its name and user for a message.
    pub(crate) fn title(&self) -> String {
        match self.user.as_str() {
            "" => format!("the autoscaler `{}`", self.agent.name),
            user => format!("the autoscaler `{}` of {user}", self.agent.name),
        }
    }
}

/// Announcements of a fleet, oldest first. Some may have lapsed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::state) struct Autoscalers(pub(in crate::state) Vec<Autoscaler>);

impl Autoscalers {
    pub(in crate::state) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds what neither a snapshot nor an entry stores.
    pub(in crate::state) fn restored(mut self) -> Self {
        for Autoscaler { agent, .. } in &mut self.0 {
            agent.family = GpuFamily::of(&agent.offer.gpu);
        }
        self
    }
}
