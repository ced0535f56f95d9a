//! Work that waits for further GPUs. Autoscalers ask for it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ByteSize, Device, RewardPermissions};

/// Prefix of the label by which an autoscaler finds the agent of one allocation.
pub const ALLOCATION_LABEL: &str = "allocation:";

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

/// Work that could start now on further GPUs of one [`GpuKind`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Whether the count has stopped at a limit, so that there may be more work.
    pub capped: bool,
    /// Whether the fleet has had only smaller GPUs lately. It then refuses work that needs this size,
    /// so that work is in no count.
    pub unknown_size: bool,
}
