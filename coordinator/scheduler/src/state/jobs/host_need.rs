//! Memory that a job takes from its agent's machine.

use fleetune_estimate::HostMemory;
use fleetune_estimate::run_plan::host_of_job;
use fleetune_estimate::streaming::{Streaming, StreamingLevel};
use fleetune_shared::inputs::encoder_memory;
use fleetune_shared::owner_room::owner_room;
use fleetune_shared::{ByteSize, Device, Gpu, JobSpec, Ratio};

/// Host memory of a job, by the device of its agent and by the blocks that it streams there.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HostNeed {
    cpu: ByteSize,
    /// Without that of a level of `streaming`.
    cuda: ByteSize,
    /// Part of `cuda` that is page-locked.
    locked: ByteSize,
    pub(crate) streaming: Option<Streaming>,
    /// Factor by which a reservation exceeds what the attempt plans for, after it has run out of memory.
    pub(crate) correction: Ratio,
}

impl HostNeed {
    pub(crate) fn of(spec: &JobSpec) -> Self {
        let streaming = Streaming::of_job(spec);
        let host = |device| match spec.recipe() {
            Some(_) if device == Device::Cuda && streaming.is_some() => Some(HostMemory::default()),
            _ => host_of_job(spec, device),
        };
        let hosts = [Device::Cpu, Device::Cuda].map(host);
        let [cpu, cuda] =
            hosts.map(|it| it.map_or_else(|| spec.host_bytes_needed(), |it| it.needed()));
        let locked = hosts[1].map_or(ByteSize(0), |it| it.locked());
        let mut need = Self { cpu, cuda, locked, streaming, correction: Ratio::ONE };
        need.add(encoder_memory(&spec.inputs));
        need
    }

    /// Returns the reservation and the level of the job on a GPU of which jobs can use `usable`; `None` if it
    /// cannot stream.
    pub(crate) fn level_on(
        &self,
        gpu: &Gpu,
        usable: ByteSize,
    ) -> Option<(ByteSize, StreamingLevel)> {
        let levels = self.levels(gpu.device)?;
        let reserved = levels.on_gpu(usable, owner_room(gpu)).need;
        Some((reserved, levels.within(self.correction.divide(reserved))))
    }

    /// Returns the level of an attempt that has reserved this memory.
    pub(crate) fn level_within(
        &self,
        device: Device,
        reserved: ByteSize,
    ) -> Option<StreamingLevel> {
        Some(self.levels(device)?.within(reserved))
    }

    /// Returns the bytes on a machine, for the job's `level` there.
    pub(crate) fn on(&self, device: Device, level: Option<StreamingLevel>) -> ByteSize {
        match device {
            Device::Cpu => self.cpu,
            Device::Cuda => ByteSize(self.cuda.0 + level.map_or(0, |it| it.host.needed().0)),
        }
    }

    /// Returns the part of [`Self::on`] that the GPU's driver has to lock.
    pub(crate) fn locked_on(&self, device: Device, level: Option<StreamingLevel>) -> ByteSize {
        match device {
            Device::Cpu => ByteSize(0),
            Device::Cuda => ByteSize(self.locked.0 + level.map_or(0, |it| it.host.locked().0)),
        }
    }

    /// Adds memory that the job takes with any device.
    pub(crate) fn add(&mut self, bytes: ByteSize) {
        for own in [&mut self.cpu, &mut self.cuda] {
            own.0 = own.0.saturating_add(bytes.0);
        }
    }

    pub(crate) fn is_none(&self) -> bool {
        *self == Self::default()
    }

    fn levels(&self, device: Device) -> Option<&Streaming> {
        self.streaming.as_ref().filter(|_| device == Device::Cuda)
    }
}
