//! Names of temporary agents, and the GPUs that they had lately.
//!
//! A temporary agent lives for one allocation, such as a Slurm job or a pod. The next one under its
//! name may have another machine and GPU. The transitions are in `state::transitions::temporary`.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::demand::ALLOCATION_LABEL;
use fleetune_shared::{AgentName, Availability, ByteSize, GpuFamily, Offer};
use serde::{Deserialize, Serialize};

use super::agent::Agent;
use super::allocations::Allocations;
use super::machines::TemporaryMachines;
use crate::state::{Admission, Health, SecretHash, State};

/// Maximum number of recent GPUs of a fleet.
pub const RECENT_GPUS_MAX: usize = 128;

impl State {
    /// Returns whether the last agent with this name was started with `--exit-after-idle`.
    pub fn is_temporary(&self, agent: &AgentName) -> bool {
        self.temporary_agents.names.contains_key(agent)
    }
}

/// Change of the temporary agents.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum TemporaryChange {
    /// Marks the name of the entry's `Admit` as temporary, so that it expires even if its agent never
    /// joins. A listed agent stays as it is.
    Expect {
        /// Name of the agent.
        agent: AgentName,
    },
    /// Marks the agent of the entry's `Join` as temporary.
    Begin {
        /// Name of the agent.
        agent: AgentName,
        /// Random number of the agent's process.
        allocation: u64,
    },
    /// Does what `Begin` does, and gives a new allocation the faults of its machine.
    BeginOn {
        /// Name of the agent.
        agent: AgentName,
        /// Random number of the agent's process.
        allocation: u64,
        /// Name that all allocations on its machine report.
        machine: String,
    },
    /// Admits a temporary agent by its token or by a sponsor, and fixes whether it is a sponsor.
    Admit {
        /// Name of the agent.
        agent: AgentName,
        /// Hash of the key.
        key_hash: SecretHash,
        /// The admission, whose token may have expired.
        admission: Admission,
        /// Whether it takes the name from another key, as with `Replace`.
        replaces: bool,
    },
    /// Marks the agent of the entry's `Join` as permanent. It inherits nothing.
    Settle {
        /// Name of the agent.
        agent: AgentName,
    },
    /// The agent leaves. Refused if it has a job, or has joined again.
    Leave {
        /// Name of the agent.
        agent: AgentName,
        /// Time at which its session has joined.
        joined_ms: u64,
    },
    /// Gives a name to another key. Refused until the agents of the old key are gone.
    Replace {
        /// Name of the agent.
        agent: AgentName,
        /// Hash of the new key.
        key_hash: SecretHash,
        /// The new admission; `None` in a fleet without tokens.
        admission: Option<Admission>,
    },
    /// Forgets what is gone, and passes over what has come back.
    Expire {
        /// Agents that are no longer listed.
        agents: BTreeSet<AgentName>,
        /// Names whose admissions end too.
        names: BTreeSet<AgentName>,
        /// GPUs by their agent and the time at which they left.
        gpus: Vec<(AgentName, u64)>,
    },
}

/// Name whose last agent was temporary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct TemporaryName {
    /// Number of its last allocation; `None` until one has joined.
    pub(in crate::state) allocation: Option<u64>,
    /// Whether it has had several allocations.
    pub(in crate::state) is_reused: bool,
    /// Date at which it was last admitted, joined or left. Only `State::age_ms` tells its age.
    pub(in crate::state) seen_ms: u64,
}

/// GPU that a temporary agent has or had.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct RecentGpu {
    /// The agent, with only those properties that decide which jobs it can ever run.
    pub(in crate::state) agent: Agent,
    /// Date at which it left; `None` while its agent has it.
    pub(in crate::state) left_ms: Option<u64>,
}

impl RecentGpu {
    fn of(agent: &Agent) -> Self {
        let mut offer = Offer {
            vram_bytes_foreign: ByteSize(0),
            blobs_cached: BTreeSet::new(),
            share: None,
            availability: Availability::Available,
            host_id: None,
            ..agent.offer.clone()
        };
        // No later allocation has this label, and with it no two GPUs would be alike.
        offer.labels.retain(|label| !label.starts_with(ALLOCATION_LABEL));
        let agent = Agent {
            offer,
            draining: false,
            paused: false,
            present: false,
            health: Health::default(),
            allocations: Allocations::default(),
            ..agent.clone()
        };
        Self { agent, left_ms: None }
    }

    fn is_like(&self, other: &Self) -> bool {
        self.agent.offer == other.agent.offer && self.agent.version == other.agent.version
    }
}

/// Temporary names and recent GPUs of a fleet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct TemporaryAgents {
    pub(in crate::state) names: BTreeMap<AgentName, TemporaryName>,
    /// In the order in which they last joined.
    pub(in crate::state) gpus: Vec<RecentGpu>,
    #[serde(default, skip_serializing_if = "TemporaryMachines::is_empty")]
    pub(in crate::state) machines: TemporaryMachines,
}

impl TemporaryAgents {
    pub(in crate::state) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.machines.is_empty()
    }

    /// Adds what a snapshot does not store.
    pub(in crate::state) fn restored(mut self) -> Self {
        for RecentGpu { agent, .. } in &mut self.gpus {
            agent.family = GpuFamily::of(&agent.offer.gpu);
        }
        self
    }

    /// Records that an agent has joined. Returns whether its allocation is a new one.
    pub(in crate::state) fn join(&mut self, agent: &Agent, allocation: u64, now_ms: u64) -> bool {
        self.leave(&agent.name, now_ms);
        let name = self.names.entry(agent.name.clone()).or_default();
        let before = name.allocation.replace(allocation);
        let is_new = before != Some(allocation);
        name.is_reused |= is_new && before.is_some();
        name.seen_ms = now_ms;
        let gpu = RecentGpu::of(agent);
        self.gpus.retain(|known| known.agent.name != agent.name || !known.is_like(&gpu));
        self.gpus.push(gpu);
        if self.gpus.len() > RECENT_GPUS_MAX {
            // Many pods with the same small GPU must not displace the only large one.
            let gpus = &self.gpus;
            let is_repeated = |at: &usize| gpus[at + 1..].iter().any(|it| it.is_like(&gpus[*at]));
            let at = (0..gpus.len()).find(is_repeated).unwrap_or(0);
            self.gpus.remove(at);
        }
        is_new
    }

    /// Records that an agent is gone.
    pub(in crate::state) fn leave(&mut self, agent: &AgentName, now_ms: u64) {
        if let Some(name) = self.names.get_mut(agent) {
            name.seen_ms = now_ms;
        }
        for gpu in self.gpus.iter_mut().filter(|gpu| gpu.agent.name == *agent) {
            gpu.left_ms = gpu.left_ms.or(Some(now_ms));
        }
    }

    /// Removes a name with its GPUs.
    pub(in crate::state) fn forget(&mut self, agent: &AgentName) {
        self.names.remove(agent);
        self.machines.of_agents.remove(agent);
        self.gpus.retain(|gpu| gpu.agent.name != *agent);
    }
}
