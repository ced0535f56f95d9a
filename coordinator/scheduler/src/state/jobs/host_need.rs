//! Memory that a job takes from its agent's machine.

use fleetune_estimate::estimate_host;
use fleetune_shared::internal::encoder_memory;
use fleetune_shared::{ByteSize, Device, JobSpec};

/// Host memory of a job, by the device of its agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HostNeed {
    cpu: ByteSize,
    cuda: ByteSize,
}

impl HostNeed {
    pub(crate) fn of(spec: &JobSpec) -> Self {
        let own = |device| match spec.recipe() {
            Some(recipe) => estimate_host(&spec.model, recipe, device).needed(),
            None => spec.host_bytes_needed(),
        };
        let encoders = encoder_memory(&spec.inputs);
        let on = |device| ByteSize(own(device).0.saturating_add(encoders.0));
        Self { cpu: on(Device::Cpu), cuda: on(Device::Cuda) }
    }

    pub(crate) fn on(self, device: Device) -> ByteSize {
        match device {
            Device::Cpu => self.cpu,
            Device::Cuda => self.cuda,
        }
    }

    pub(crate) fn is_none(self) -> bool {
        self == Self::default()
    }
}
