//! GPUs that a new recipe is to fit.

use std::time::Duration;

use fleetune_proto::ErrorCode;
use fleetune_scheduler::state::idle_fleet::IdleFleet;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::{ByteSize, Device, Gpu, GpuTier, Requirements};
use fleetune_train::host_memory;
use fleetune_train::locked_memory::has_whole_machine;
use tokio::time::timeout;

use crate::Failure;
use crate::commands::check::estimate::{gpu, known_gpu};
use crate::commands::options::device::usable_gpu;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::MeasuredFleet;
use crate::output::sanitize_line;

/// Time to wait for the list of a fleet's GPUs.
const LIST_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Target {
    /// Agents of one device. Never empty.
    pub(super) agents: IdleFleet,
    device: Device,
    pub(super) is_fleet: bool,
}

impl Target {
    /// Takes the GPU that the flags name, or else the fleet's GPUs, or else this machine.
    pub(super) fn find(
        context: &Context,
        name: Option<&str>,
        vram: Option<ByteSize>,
        asked: &Requirements,
    ) -> Result<Self, Failure> {
        let (one, host) = match (name, vram) {
            (name, Some(vram)) => (gpu(name.unwrap_or("a GPU"), vram), None),
            (Some(name), None) => (known_gpu(name)?, None),
            (None, None) => match block_on_to_the_end(offered(context, asked))? {
                Some(fleet) => return Ok(fleet),
                None => (this_machine(context)?, Some(this_host()?)),
            },
        };
        if one.tier() == GpuTier::Unusable {
            let least = fleetune_compute::error::capability_min();
            let message =
                format!("{} is too old, expected compute capability {least} or more", one.name);
            return Err(Failure::new("refused", message).hint("name another GPU"));
        }
        let (device, (memory, link)) = (one.device, host.unwrap_or_default());
        Ok(Self { agents: IdleFleet::of_card(one, memory, link), device, is_fleet: false })
    }

    /// Takes a fleet's connected agents; `None` if it has none.
    pub(super) fn of_fleet(mut fleet: MeasuredFleet, asked: &Requirements) -> Option<Self> {
        fleet.agents.retain(|agent| agent.offer.gpu.tier() != GpuTier::Unusable);
        let device = fleet.keep_device(None, asked);
        (!fleet.agents.is_empty()).then(|| Self { agents: fleet.idle(), device, is_fleet: true })
    }

    /// Returns the target's GPUs, whatever the labels and versions of their agents.
    pub(super) fn with_any_agents(&self) -> Self {
        Self { agents: self.agents.as_cards(), ..*self }
    }

    pub(super) fn device(&self) -> Device {
        self.device
    }

    /// Names one of the GPUs with its memory.
    pub(super) fn title(&self, gpu: &Gpu) -> String {
        let is_declared = self.is_fleet && gpu.device == Device::Cpu;
        let stands_in = if is_declared { "; a CPU stands in for it" } else { "" };
        format!("{} ({}{stands_in})", sanitize_line(&gpu.name), gpu.vram_bytes_total)
    }
}

/// Returns the fleet, and says why if it has no usable GPU.
async fn offered(context: &Context, asked: &Requirements) -> Result<Option<Target>, Failure> {
    let (client, address) = (context.client()?, &context.coordinator);
    let why = match timeout(LIST_WITHIN, Box::pin(MeasuredFleet::ask(&client, None))).await {
        Ok(Ok(fleet)) => {
            let away = fleet.away.len();
            fleet.missing_corrections().inspect(|note| context.output.note(note));
            if let Some(target) = Target::of_fleet(fleet, asked) {
                if away > 0 {
                    context.output.note(&format!(
                        "GPUs that are away do not count: {away}; the recipe is sized for the \
                         connected GPUs"
                    ));
                }
                return Ok(Some(target));
            }
            let state = if away > 0 { "that is not away" } else { "yet" };
            format!("the fleet at {address} has no GPU {state}")
        }
        Ok(Err(error)) if error.code != ErrorCode::Unavailable => return Err(error.into()),
        _ => format!("no coordinator answers at {address}"),
    };
    context
        .output
        .note(&format!("{why}, so the recipe is for this machine; --gpu sizes it for another GPU"));
    Ok(None)
}

/// Returns the memory of this machine, and whether that is all of it, as an agent would offer them.
fn this_host() -> Result<(Option<ByteSize>, HostLink), Failure> {
    let declared =
        host_memory::declared().map_err(|it| Failure::io(host_memory::VARIABLE.as_ref(), &it))?;
    let link = HostLink { whole_machine: has_whole_machine(declared), ..HostLink::default() };
    Ok((declared.or_else(fleetune_agent::host_memory), link))
}

fn this_machine(context: &Context) -> Result<Gpu, Failure> {
    if let Some(own) = usable_gpu(&context.output) {
        return Ok(gpu(&format!("this machine's {}", own.name), own.free));
    }
    let memory = fleetune_agent::host_memory().ok_or_else(|| {
        Failure::new("machine", "this machine does not report its memory").hint("give --vram")
    })?;
    Ok(Gpu { device: Device::Cpu, ..gpu("this machine's CPU", memory) })
}
