//! GPUs as agents offer them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Availability, BlobHash, ByteSize};

/// Device that a trainer computes on.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Device {
    /// The host's CPU, limited to the memory size of the declared GPU.
    #[default]
    Cpu,
    /// An NVIDIA GPU.
    Cuda,
}

/// Name and memory of a GPU.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Gpu {
    /// Name reported by the driver, or declared by the user.
    pub name: String,
    /// Total memory.
    pub vram_bytes_total: ByteSize,
    /// Compute capability as `(major, minor)`; `None` for a declared GPU.
    pub compute_capability: Option<(u32, u32)>,
    /// Device that computes.
    pub device: Device,
}

/// Speed class of a device, fastest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GpuTier {
    /// Tensor cores multiply bf16: compute capability 8.0 and above, or unknown.
    Fast,
    /// No tensor cores for bf16: compute capability 6.1 to 7.5.
    Slow,
    /// The CPU computes.
    Cpu,
    /// There are no kernels for it.
    Unusable,
}

impl GpuTier {
    /// Returns the tier of an NVIDIA GPU with this compute capability.
    #[must_use]
    pub fn of(capability: (u32, u32)) -> Self {
        match capability {
            (8.., _) => Self::Fast,
            (7, _) | (6, 1..) => Self::Slow,
            _ => Self::Unusable,
        }
    }
}

/// Resources that an agent offers at the moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    /// The offered GPU.
    pub gpu: Gpu,
    /// Memory used by processes other than Fleetune's.
    pub vram_bytes_foreign: ByteSize,
    /// Maximum number of concurrent jobs, if the owner set one.
    #[serde(default)]
    pub max_jobs_per_gpu: Option<u32>,
    /// Labels set by the owner, which jobs can require.
    #[serde(default)]
    pub labels: BTreeSet<String>,
    /// Large blobs in the agent's cache. A job placed here does not transfer them again.
    #[serde(default)]
    pub blobs_cached: BTreeSet<BlobHash>,
    /// `HOST:PORT` at which other agents can fetch cached blobs; `None` if sharing is disabled.
    #[serde(default)]
    pub share: Option<String>,
    /// Availability for new jobs.
    #[serde(default)]
    pub availability: Availability,
    /// Memory of the agent's machine; `None` for agents of releases 7ebb097 and 1ada988.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_memory_bytes: Option<ByteSize>,
    /// Whether the agent's version runs servers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serves: bool,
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
            serves: false,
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

impl Gpu {
    /// Returns the speed class.
    #[must_use]
    pub fn tier(&self) -> GpuTier {
        match self.device {
            Device::Cpu => GpuTier::Cpu,
            Device::Cuda => self.compute_capability.map_or(GpuTier::Fast, GpuTier::of),
        }
    }

    /// Returns the safety margin for memory that no estimate covers, such as allocator slack or a
    /// new desktop window: 4 % of the GPU, at most 512 MiB.
    #[must_use]
    pub fn margin(&self) -> ByteSize {
        ByteSize((self.vram_bytes_total.0 / 25).min(512 << 20))
    }

    /// Returns the memory available to jobs if no other process uses the GPU.
    #[must_use]
    pub fn usable(&self) -> ByteSize {
        ByteSize(self.vram_bytes_total.0 - self.margin().0)
    }
}
