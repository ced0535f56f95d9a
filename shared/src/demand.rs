//! Work that waits for further GPUs. Autoscalers ask for it, and announce what they can bring.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AgentName, ByteSize, Device, Gpu, Offer, RewardPermissions};

/// Prefix of the label by which an autoscaler finds the agent of one allocation.
pub const ALLOCATION_LABEL: &str = "allocation:";
/// Memory of a GPU whose size is left open.
const ANY_SIZE: ByteSize = ByteSize(1 << 50);

/// Returns `NAME` of an allocation that is called `fleetune-NAME-SUFFIX`.
#[must_use]
pub fn autoscaler_of(allocation: &str) -> Option<&str> {
    Some(allocation.strip_prefix("fleetune-")?.rsplit_once('-')?.0)
}

/// GPUs that could join the fleet, with the settings of their agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuKind {
    /// Total memory of each; `None` if it is enough for any job.
    pub vram_bytes: Option<ByteSize>,
    /// Memory of each one's machine; `None` if it is enough for any job.
    pub host_memory_bytes: Option<ByteSize>,
    /// Device that computes.
    pub device: Device,
    /// Name, which a recipe's `gpu` is compared with; empty if unknown.
    pub name: String,
    /// Compute capability as `(major, minor)`, if known.
    pub compute_capability: Option<(u32, u32)>,
    /// Labels of the agents.
    pub labels: BTreeSet<String>,
    /// Programs and hosts that the agents allow as rewards.
    pub allowed_rewards: RewardPermissions,
}

impl Default for GpuKind {
    /// Returns a real GPU of any size, which meets no further requirement.
    fn default() -> Self {
        Self {
            vram_bytes: None,
            host_memory_bytes: None,
            device: Device::Cuda,
            name: String::new(),
            compute_capability: None,
            labels: BTreeSet::new(),
            allowed_rewards: RewardPermissions::default(),
        }
    }
}

impl GpuKind {
    /// Returns the offer of an idle agent with such a GPU.
    #[must_use]
    pub fn offer(&self) -> Offer {
        let gpu = Gpu {
            name: self.name.clone(),
            vram_bytes_total: self.vram_bytes.unwrap_or(ANY_SIZE).min(ANY_SIZE),
            compute_capability: self.compute_capability,
            device: self.device,
        };
        Offer {
            host_memory_bytes: self.host_memory_bytes,
            labels: self.labels.clone(),
            allowed_rewards: self.allowed_rewards.clone(),
            ..Offer::of(gpu)
        }
    }

    /// Returns the sizes that drivers report for its nominal size, which are up to a tenth less.
    #[must_use]
    pub fn reported_sizes(&self) -> Option<RangeInclusive<ByteSize>> {
        self.vram_bytes.map(|size| ByteSize(size.0 - size.0 / 10)..=size)
    }

    /// Parses a compute capability such as `8.6`.
    ///
    /// # Errors
    /// If the text is not two numbers with a dot.
    pub fn parse_capability(text: &str) -> Result<(u32, u32), String> {
        let numbers = |(major, minor): (&str, &str)| major.parse().ok().zip(minor.parse().ok());
        let capability: Option<(u32, u32)> = text.split_once('.').and_then(numbers);
        capability.ok_or_else(|| "expected a compute capability such as 8.6".into())
    }
}

/// Request of `Autoscalers/Announce`: the GPUs that an autoscaler brings when work waits for them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// Name of the autoscaler. It replaces the sender's earlier announcement of that name.
    pub name: AgentName,
    /// GPU of each allocation.
    pub kind: GpuKind,
    /// Maximum number of allocations at a time.
    pub allocations_max: u32,
    /// Jobs that each agent runs at a time; `None` for the default of its device.
    pub max_jobs_per_gpu: Option<u32>,
    /// Whether several submissions or allocations in a row have failed.
    pub is_failing: bool,
}

/// Work that could start now on further GPUs of one kind. `demand` prints it as one object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Demand {
    /// Further GPUs that would get work: one for each job and new trial, because placement prefers
    /// an idle GPU.
    pub gpus: u32,
    /// Queued jobs that would start.
    pub jobs: u32,
    /// Trials that sweeps would begin or continue, and that are not queued yet.
    pub new_trials: u32,
    /// Queued jobs that would still wait.
    pub left_out: u32,
    /// Whether the count has stopped at [its limit](limits.md#autoscaling), so that there may be
    /// more work.
    pub capped: bool,
    /// Whether the fleet knows of only smaller GPUs. It then refuses work that needs this size,
    /// so that work is in no count.
    pub unknown_size: bool,
}
