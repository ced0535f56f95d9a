//! Settings of the GPU that an agent lends.

use std::collections::BTreeSet;

use fleetune_shared::{ByteSize, Device};

use crate::gpu_choice::GpuChoice;

/// Device for computation, as chosen by the owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeviceChoice {
    /// The GPU, unless its memory size is declared.
    #[default]
    Auto,
    Cpu,
    Cuda,
}

/// Settings of the GPU to lend.
#[derive(Clone, Debug, Default)]
pub struct GpuSettings {
    pub device: DeviceChoice,
    /// Memory size of a declared GPU.
    pub vram: Option<ByteSize>,
    /// Name of a declared GPU, or another name for a real one.
    pub name: Option<String>,
    /// GPU or MIG instance to lend.
    pub gpu: GpuChoice,
    /// Maximum number of concurrent jobs. If absent: one on a real GPU, unlimited on a declared
    /// one.
    pub max_jobs: Option<u32>,
    /// Labels that jobs can require.
    pub labels: BTreeSet<String>,
}

impl GpuSettings {
    /// Returns the device on which an agent with these settings computes.
    #[must_use]
    pub fn computing_device(&self) -> Device {
        match (self.device, self.vram) {
            (DeviceChoice::Cpu, _) | (DeviceChoice::Auto, Some(_)) => Device::Cpu,
            (DeviceChoice::Cuda, _) | (DeviceChoice::Auto, None) => Device::Cuda,
        }
    }
}
