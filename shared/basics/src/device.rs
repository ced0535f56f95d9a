//! Devices that compute.

use serde::{Deserialize, Serialize};

use crate::ByteSize;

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
