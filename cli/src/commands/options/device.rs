//! Device names on the command line.

use std::fmt::Display;

use clap::ValueEnum;
use fleetune_agent::probe::check::first_gpu;
use fleetune_agent::{DeviceChoice, VISIBLE_DEVICES};
use fleetune_compute::device::visible_gpus;
use fleetune_compute::{GpuInfo, open_gpu};
use fleetune_shared::{ByteSize, Device, FailureKind};
use fleetune_train::host_memory;

use crate::Failure;
use crate::fleet::init_logging;
use crate::output::{Mode, Output};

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
    /// Returns the device for a run in this process. For a GPU it prints its name and starts the log,
    /// which warns of banned kernels.
    pub(crate) fn resolve(self, output: &Output) -> Device {
        let device = match self {
            Self::Cpu => Device::Cpu,
            Self::Cuda => Device::Cuda,
            Self::Auto => match first_gpu() {
                Ok(Some(_)) => Device::Cuda,
                Ok(None) => {
                    warn_of_idle_driver(output);
                    Device::Cpu
                }
                // A wrong setting is no reason for the CPU: the run fails with it when it opens the GPU.
                Err(error) if error.kind() == FailureKind::Input => Device::Cuda,
                Err(error) => {
                    warn_of_cpu(output, &error);
                    Device::Cpu
                }
            },
        };
        if device == Device::Cuda && !matches!(output.mode, Mode::Quiet) {
            init_logging("warn");
            // The run reports an error itself when it opens the GPU.
            if let Some(gpu) = visible_gpus().iter().flatten().flatten().next() {
                output.note(&format!("computing on {}", gpu.name));
            }
        }
        device
    }
}

/// Returns the most memory that weights can have on a device of this machine: what is free of a GPU,
/// and all that the CPU has. The CPU maps weights, so other programs only make it slower.
pub(crate) fn memory_for_weights(device: Device) -> Result<ByteSize, Failure> {
    Ok(match device {
        Device::Cpu => host_memory::total().unwrap_or(ByteSize(u64::MAX)),
        Device::Cuda => open_gpu(0)?.free()?,
    })
}

/// Returns this machine's first GPU. Prints the reason if there is one that cannot be used.
pub(crate) fn usable_gpu(output: &Output) -> Option<GpuInfo> {
    first_gpu().inspect_err(|error| warn_of_cpu(output, &error)).ok().flatten()
}

/// Warns of a driver that finds no GPU although none is hidden.
fn warn_of_idle_driver(output: &Output) {
    let is_idle = matches!(visible_gpus(), Ok(Some(gpus)) if gpus.is_empty());
    if is_idle && std::env::var_os(VISIBLE_DEVICES).is_none() {
        let why = "NVIDIA's driver is installed but finds none; if the kernel was upgraded, install \
                   the driver's module for it, until `nvidia-smi` lists the GPU";
        warn_of_cpu(output, &why);
    }
}

/// Warns even with `--output quiet`, because the CPU may take days for the work.
fn warn_of_cpu(output: &Output, why: &dyn Display) {
    let output = if output.mode == Mode::Quiet { Output::new(Mode::Table) } else { *output };
    output.warn(&format!("the CPU computes, because the GPU cannot be used: {why}"));
}
