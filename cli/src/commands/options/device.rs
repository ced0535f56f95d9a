//! Device names on the command line.

use clap::ValueEnum;
use fleetune_agent::DeviceChoice;
use fleetune_compute::GpuInfo;
use fleetune_shared::Device;

use crate::output::Output;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DeviceArg {
    /// The GPU if there is one
    Auto,
    /// The CPU
    Cpu,
    /// The GPU
    Cuda,
}

impl From<DeviceArg> for DeviceChoice {
    fn from(device: DeviceArg) -> Self {
        match device {
            DeviceArg::Auto => Self::Auto,
            DeviceArg::Cpu => Self::Cpu,
            DeviceArg::Cuda => Self::Cuda,
        }
    }
}

impl DeviceArg {
    /// Returns the device for a run in this process.
    pub(crate) fn resolve(self, output: &Output) -> Device {
        match self {
            Self::Cpu => Device::Cpu,
            Self::Cuda => Device::Cuda,
            Self::Auto if usable_gpu(output).is_some() => Device::Cuda,
            Self::Auto => Device::Cpu,
        }
    }
}

/// Returns this machine's first GPU. Prints the reason if there is one that cannot be used.
pub(crate) fn usable_gpu(output: &Output) -> Option<GpuInfo> {
    GpuInfo::first().unwrap_or_else(|error| {
        output.note(&format!("warning: the CPU computes, because the GPU cannot be used: {error}"));
        None
    })
}
