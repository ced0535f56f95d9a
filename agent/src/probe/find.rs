//! Finds the selected GPU or MIG instance. The errors list the available ones.

use fleetune_shared::ByteSize;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Device, Nvml};

use super::ProbeError;
use crate::gpu_choice::GpuChoice;

/// UUIDs of the selected device. Unlike an index, they stay valid when another GPU is lost.
pub(super) struct GpuHandle {
    /// UUID of the GPU or MIG instance to lend.
    pub(super) uuid: String,
    /// UUID of the GPU that contains it; the same UUID for a whole GPU.
    pub(super) whole_uuid: String,
}

pub(super) fn find(nvml: &Nvml, choice: &GpuChoice) -> Result<GpuHandle, ProbeError> {
    match choice {
        GpuChoice::Index(index) => physical_gpu(&by_index(nvml, *index)?, *index),
        GpuChoice::Instance { gpu, instance } => {
            mig_instance(&by_index(nvml, *gpu)?, *gpu, *instance)
        }
        GpuChoice::Uuid(uuid) => match nvml.device_by_uuid(uuid.as_str()) {
            Ok(device) if device.mig_is_mig_device_handle().unwrap_or(false) => {
                let whole_uuid = device.mig_parent_device()?.uuid()?;
                Ok(GpuHandle { uuid: device.uuid()?, whole_uuid })
            }
            Ok(device) => physical_gpu(&device, device.index()?),
            Err(NvmlError::NotFound | NvmlError::InvalidArg) => {
                let (uuid, devices) = (uuid.clone(), format_devices(nvml)?);
                Err(ProbeError::NoSuchUuid { uuid, there: devices })
            }
            Err(error) => Err(error.into()),
        },
    }
}

/// Returns all GPUs, and in place of a divided one its MIG instances.
pub(super) fn all(nvml: &Nvml) -> Result<Vec<GpuChoice>, NvmlError> {
    let of = |gpu: u32| match nvml.device_by_index(gpu).and_then(|device| instances(&device)) {
        Ok(Some(parts)) => parts
            .iter()
            .map(|(instance, _)| GpuChoice::Instance { gpu, instance: *instance })
            .collect(),
        // Opening a GPU that does not respond reports its error.
        Ok(None) | Err(_) => vec![GpuChoice::Index(gpu)],
    };
    Ok((0..nvml.device_count()?).flat_map(of).collect())
}

fn by_index(nvml: &Nvml, index: u32) -> Result<Device<'_>, ProbeError> {
    let count = nvml.device_count()?;
    if index >= count {
        return Err(ProbeError::NoSuchGpu { index, count });
    }
    Ok(nvml.device_by_index(index)?)
}

fn physical_gpu(device: &Device<'_>, index: u32) -> Result<GpuHandle, ProbeError> {
    match instances(device)? {
        None => {
            let uuid = device.uuid()?;
            Ok(GpuHandle { whole_uuid: uuid.clone(), uuid })
        }
        Some(parts) if parts.is_empty() => Err(ProbeError::NotYetDivided { index }),
        Some(parts) => Err(ProbeError::Divided { index, parts: format_instances(index, &parts)? }),
    }
}

fn mig_instance(device: &Device<'_>, index: u32, instance: u32) -> Result<GpuHandle, ProbeError> {
    let Some(parts) = instances(device)? else {
        return Err(ProbeError::Undivided { index, instance });
    };
    match parts.iter().find(|(number, _)| *number == instance) {
        Some((_, part)) => Ok(GpuHandle { uuid: part.uuid()?, whole_uuid: device.uuid()? }),
        None if parts.is_empty() => Err(ProbeError::NotYetDivided { index }),
        None => {
            let parts = format_instances(index, &parts)?;
            Err(ProbeError::NoSuchInstance { index, instance, parts })
        }
    }
}

/// Returns the MIG instances of a GPU with their indexes, or `None` if it is not in MIG mode.
fn instances<'nvml>(
    device: &Device<'nvml>,
) -> Result<Option<Vec<(u32, Device<'nvml>)>>, NvmlError> {
    // GPUs without MIG support return an error.
    if device.mig_mode().map_or(true, |mode| mode.current == 0) {
        return Ok(None);
    }
    let mut parts = Vec::new();
    for number in 0..device.mig_device_count()? {
        match device.mig_device_by_index(number) {
            Ok(part) => parts.push((number, part)),
            // Indexes may be unused.
            Err(NvmlError::NotFound | NvmlError::InvalidArg) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Some(parts))
}

/// Formats instances as `--gpu` accepts them, with their names and memory sizes.
fn format_instances(index: u32, parts: &[(u32, Device<'_>)]) -> Result<String, NvmlError> {
    let describe = |(number, part): &(u32, Device<'_>)| {
        let size = ByteSize(part.memory_info()?.total);
        Ok(format!("{index}:{number} ({}, {size})", part.name()?))
    };
    Ok(parts.iter().map(describe).collect::<Result<Vec<_>, NvmlError>>()?.join(", "))
}

/// Formats all devices that can be lent, as `--gpu` accepts them. Devices that do not respond are
/// omitted.
fn format_devices(nvml: &Nvml) -> Result<String, NvmlError> {
    let mut devices = Vec::new();
    for index in 0..nvml.device_count()? {
        let Ok(device) = nvml.device_by_index(index) else { continue };
        let mut add = |number: String, device: &Device<'_>| {
            devices.extend(device.uuid().map(|uuid| format!("{number} ({uuid})")));
        };
        match instances(&device) {
            Ok(Some(parts)) => {
                parts.iter().for_each(|(number, part)| add(format!("{index}:{number}"), part));
            }
            _ => add(index.to_string(), &device),
        }
    }
    Ok(devices.join(", "))
}
