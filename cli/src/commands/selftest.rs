//! `fleetune selftest`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use fleetune_compute::open_backend;
use fleetune_compute::selftest;
use fleetune_compute::selftest::{Report, Size};
use fleetune_shared::Device;
use fleetune_shared::recipe::Dtype;

use super::device::DeviceArg;
use crate::Failure;
use crate::context::Context;
use crate::output::SelftestReport;

/// Compares every operation of a device with its reference implementation and times it. Inputs are
/// fixed and have the size of a SmolLM2-135M block. The exit status is 1 if a result differs.
#[derive(Debug, Args)]
pub(crate) struct Selftest {
    /// Device to compute on
    #[arg(long, default_value = "cpu")]
    device: DeviceArg,
    /// Data type of activations
    #[arg(long, default_value = "float32")]
    dtype: Activations,
    /// Index of the GPU in nvidia-smi
    #[arg(long, default_value_t = 0)]
    gpu: usize,
    /// Only check that the device computes correct results, in less than a second
    #[arg(long)]
    quick: bool,
    /// Time for each operation in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 200)]
    time: u64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Activations {
    /// f32
    Float32,
    /// bf16, as with bf16 weights
    Bfloat16,
}

impl Selftest {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let activations = match self.dtype {
            Activations::Float32 => Dtype::Float32,
            Activations::Bfloat16 => Dtype::Bfloat16,
        };
        let open =
            |device| open_backend(device, self.gpu, activations).map(|opened| (device, opened));
        let (device, backend) = match self.device {
            DeviceArg::Cpu => open(Device::Cpu)?,
            DeviceArg::Cuda => open(Device::Cuda)?,
            DeviceArg::Auto => open(Device::Cuda).or_else(|_| open(Device::Cpu))?,
        };
        if self.quick {
            selftest::check(&*backend)?;
            context.output.note(&format!("{}: all results are correct", backend.device_name()));
            return Ok(());
        }
        let each = Duration::from_millis(self.time);
        let reports = selftest::run(&*backend, &Size::smollm2(), each)?;
        context.output.show(&SelftestReport { device, reports: &reports })?;
        match reports.iter().all(Report::passed) {
            true => Ok(()),
            false => Err(Failure::Status(ExitCode::FAILURE)),
        }
    }
}
