//! Place of a bookable GPU. The coordinator tells it to the user who books the GPU.

use fleetune_shared::booking::GpuLocation;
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
