//! Place of a GPU. The coordinator tells it to the user who books the GPU, and keeps the faults of
//! temporary agents by it.

use std::{env, fs};

use fleetune_shared::internal::GpuLocation;
use tracing::warn;

use crate::probe::Probe;

/// Returns the machine and the device of a GPU, if its owner allows bookings.
pub(crate) fn location_of(probe: &Probe) -> Option<GpuLocation> {
    if !probe.is_bookable() {
        return None;
    }
    let unnamed = "users who book this GPU are told only the agent's name";
    let host =
        hostname::get().inspect_err(|error| warn!(%error, "no host name; {unnamed}")).ok()?;
    let location = GpuLocation {
        host: host.to_string_lossy().into_owned(),
        device: probe.gpu_uuid().map(str::to_owned),
    };
    if !location.is_plain() {
        warn!(?location, "unusual name of the host or the device; {unnamed}");
        return None;
    }
    Some(location)
}

/// Returns a location that tells no more than the agent's name.
pub(crate) fn of_name(agent: &str) -> Option<GpuLocation> {
    Some(GpuLocation { host: agent.to_owned(), device: None }).filter(GpuLocation::is_plain)
}

/// Returns the machine of a temporary agent: the host name under Slurm, which may reboot a node
/// between allocations, and else the kernel's boot ID, since each container has its own host name.
pub(crate) fn machine_of_allocation() -> Option<GpuLocation> {
    let name = match env::var_os("SLURM_JOB_ID") {
        Some(_) => hostname::get().map(|name| name.to_string_lossy().into_owned()),
        None => fs::read_to_string("/proc/sys/kernel/random/boot_id"),
    };
    match name.map(|name| GpuLocation { host: name.trim().to_owned(), device: None }) {
        Ok(location) if location.is_plain() => Some(location),
        found => {
            warn!(?found, "this machine has no usable name, so its faults end with this agent");
            None
        }
    }
}
