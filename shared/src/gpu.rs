//! GPUs as agents offer them.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    AgentName, Availability, BlobHash, ByteSize, Device, Gpu, GpuOffer, RewardPermissions,
};

/// Resources that an agent offers at the moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Offer {
    /// `gpu.name`, `gpu.vram_bytes_total`, `gpu.compute_capability`, `gpu.device`: The offered GPU.
    #[schemars(with = "serde_json::Value")]
    pub gpu: Gpu,
    /// Memory used by processes other than Fleetune's.
    #[schemars(with = "u64")]
    pub vram_bytes_foreign: ByteSize,
    /// Maximum number of concurrent jobs, if the owner set one.
    #[serde(default)]
    pub max_jobs_per_gpu: Option<u32>,
    /// Labels set by the owner, which jobs can require.
    #[serde(default)]
    pub labels: BTreeSet<String>,
    /// Hashes of the large files in the agent's cache. A job placed here does not transfer them
    /// again.
    #[serde(default)]
    #[schemars(with = "serde_json::Value")]
    pub blobs_cached: BTreeSet<BlobHash>,
    /// `HOST:PORT` at which other agents can fetch these files; `null` if sharing is disabled.
    #[serde(default)]
    pub share: Option<String>,
    /// [Whether the GPU takes jobs](#availability-of-a-gpu).
    #[serde(default)]
    pub availability: Availability,
    /// Memory of the agent's machine; absent if it reports none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "serde_json::Value")]
    pub host_memory_bytes: Option<ByteSize>,
    /// Number that agents have in common if they share that memory; absent before version 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_id: Option<u64>,
    /// True if the agent's version runs servers; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serves: bool,
    /// True if its version runs the tasks that learn from rewards; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trains_online: bool,
    /// The rewards that [its owner allows](../operate/owners.md#allow-reward-code); absent without
    /// any permission.
    #[serde(default, skip_serializing_if = "RewardPermissions::is_empty")]
    pub allowed_rewards: RewardPermissions,
    /// `worker_links.process`, `worker_links.server`: How a training on several GPUs reaches this one;
    /// absent before version 0.9.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "serde_json::Value")]
    pub worker_links: Option<WorkerLinks>,
}

/// How the trainers of a job reach its worker on an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerLinks {
    /// Number that the agents of one process have in common.
    pub process: u64,
    /// `None` if sharing is disabled.
    pub server: Option<LinkServer>,
}

/// The server of a process, which its first agent runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkServer {
    /// `HOST:PORT`.
    pub address: String,
    /// The agent whose certificate it has.
    pub agent: AgentName,
}

impl WorkerLinks {
    /// Returns whether a trainer on an agent with the links `other` can open a link to this agent.
    #[must_use]
    pub fn is_reached_from(&self, other: Option<&Self>) -> bool {
        other.is_some_and(|other| self.server.is_some() || self.process == other.process)
    }
}

impl Offer {
    /// Returns an offer of the whole GPU with default settings.
    #[must_use]
    pub fn of(gpu: Gpu) -> Self {
        Self {
            gpu,
            vram_bytes_foreign: ByteSize(0),
            max_jobs_per_gpu: None,
            labels: BTreeSet::new(),
            blobs_cached: BTreeSet::new(),
            share: None,
            availability: Availability::Available,
            host_memory_bytes: None,
            host_id: None,
            serves: false,
            trains_online: false,
            allowed_rewards: RewardPermissions::default(),
            worker_links: None,
        }
    }

    /// Returns the maximum number of concurrent jobs. The default is 1 for a GPU, because
    /// concurrent jobs slow each other down, and unlimited for a declared GPU.
    #[must_use]
    pub fn jobs_max(&self) -> u32 {
        self.max_jobs_per_gpu.unwrap_or(match self.gpu.device {
            Device::Cuda => 1,
            Device::Cpu => u32::MAX,
        })
    }

    /// Returns the memory available to jobs at the current use by other processes.
    #[must_use]
    pub fn usable(&self) -> ByteSize {
        ByteSize(self.gpu.usable().0.saturating_sub(self.vram_bytes_foreign.0))
    }
}

impl GpuOffer for Offer {
    fn gpu(&self) -> &Gpu {
        &self.gpu
    }

    fn labels(&self) -> &BTreeSet<String> {
        &self.labels
    }
}
