//! `fleetune demand`.

use clap::Args;
use fleetune_shared::demand::GpuKind;
use fleetune_shared::{ByteSize, Device};

use super::agent::label;
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::context::Context;
use crate::output::DemandTable;

/// Show how many further GPUs would get work now.
///
/// It counts the queued jobs that fit such a GPU, and the trials that sweeps would begin or
/// continue on it. Each takes one GPU. Work is left out if a GPU of the fleet is about to take it,
/// or if a limit, a retry delay or the pause of its sweep holds it.
///
/// The GPUs' agents are taken to allow no program, host or Python file as a reward. `--output quiet`
/// prints only the number of GPUs.
#[derive(Debug, Args)]
pub(crate) struct Demand {
    #[command(flatten)]
    gpu: GpuKindArgs,
}

/// GPUs that could join the fleet.
#[derive(Debug, Args)]
pub(super) struct GpuKindArgs {
    /// Memory of each GPU, such as 24GiB [default: enough for any job]
    #[arg(long, value_name = "SIZE")]
    vram: Option<ByteSize>,
    /// Memory of each agent's machine or allocation, such as 32GiB
    ///
    /// Merges and jobs that offload need it. By default `autoscale slurm` takes that of sbatch's --mem,
    /// and otherwise it is enough for any job.
    #[arg(long, value_name = "SIZE")]
    host_memory: Option<ByteSize>,
    /// Device that the agents compute on
    #[arg(long, default_value = "auto")]
    device: DeviceArg,
    /// Name of the GPUs, such as "RTX 3090", for recipes that ask for one
    #[arg(long, value_name = "NAME")]
    gpu_name: Option<String>,
    /// Compute capability of the GPUs, such as 8.6, for recipes that ask for a minimum
    #[arg(long, value_name = "MAJOR.MINOR", value_parser = GpuKind::parse_capability)]
    compute_capability: Option<(u32, u32)>,
    /// Label of the agents; may be given several times
    #[arg(long = "label", value_name = "WORD", value_parser = label)]
    pub(super) labels: Vec<String>,
}

impl GpuKindArgs {
    /// Returns `kind` with all that the flags say.
    pub(super) fn applied_to(&self, mut kind: GpuKind) -> GpuKind {
        kind.vram_bytes = self.vram.or(kind.vram_bytes);
        kind.host_memory_bytes = self.host_memory.or(kind.host_memory_bytes);
        kind.device = match self.device {
            DeviceArg::Auto => kind.device,
            DeviceArg::Cpu => Device::Cpu,
            DeviceArg::Cuda => Device::Cuda,
        };
        if let Some(name) = &self.gpu_name {
            kind.name.clone_from(name);
        }
        kind.compute_capability = self.compute_capability.or(kind.compute_capability);
        kind.labels.extend(self.labels.iter().cloned());
        kind
    }
}

impl Demand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let kind = self.gpu.applied_to(GpuKind::default());
        let demand = fleetune_proto::client::demand::demand(&context.client()?, &kind).await?;
        context.output.show(&DemandTable(demand))
    }
}
