//! Measurements of a GPU through NVIDIA's management library (NVML), which is loaded at run time.
//!
//! A MIG instance has its own memory and processes. Temperature, power and errors are those of the
//! whole GPU. [`super::attribution`] decides whose the measured use is.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use fleetune_shared::{ByteSize, Telemetry, Throttle};
use nix::unistd::{Pid, getpgid};
use nvml_wrapper::bitmasks::device::ThrottleReasons;
use nvml_wrapper::enum_wrappers::device::{TemperatureSensor, TemperatureThreshold};
use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::MemoryInfo;
use nvml_wrapper::{Device, Nvml};
use tracing::{info, warn};

use super::ProbeError;
use super::find::{GpuHandle, find};
use super::pid_namespace::is_in_pid_namespace;
use super::snapshot::sanitize;
use super::usage::{ListedProcess, Usage};
use super::wsl::is_wsl;
use super::xid::XidMonitor;
use crate::gpu_choice::GpuChoice;

/// Default name of the library.
const LIBRARY: &str = "libnvidia-ml.so.1";
/// Maximum length of a program's path.
const NAME_BYTES_MAX: usize = 1024;
/// Distance into the future from which a sample's time is garbage. It would hide all later samples.
const FUTURE_US: u64 = 60_000_000;
/// Idle power states: P8 to P15, the slowest.
const IDLE_STATES: RangeInclusive<u32> = 8..=15;

/// GPU or MIG instance, with access to its driver.
#[derive(Debug)]
pub(super) struct NvmlDevice {
    nvml: Arc<Nvml>,
    /// UUID of the GPU or MIG instance to lend.
    uuid: String,
    /// UUID of the GPU that contains it; the same UUID for a whole GPU.
    whole_uuid: String,
    xids: XidMonitor,
    /// Time of the last utilisation sample of a process, in µs on the driver's clock.
    sampled_us: u64,
    /// `true` after it was logged that the driver does not report processes.
    silent: bool,
    /// Whether the driver runs in Windows, whose processes its answers leave out.
    pub(super) is_wsl: bool,
    is_in_pid_namespace: bool,
}

/// Constant properties of a GPU.
pub(super) struct Identity {
    pub(super) name: String,
    pub(super) vram_bytes_total: ByteSize,
    pub(super) compute_capability: (u32, u32),
}

impl NvmlDevice {
    /// Loads the library and finds the selected device.
    pub(super) fn open(library: Option<&OsStr>, choice: &GpuChoice) -> Result<Self, ProbeError> {
        let nvml = load(library)?;
        if nvml.sys_driver_version().is_ok_and(|version| garbles_processes(&version)) {
            warn!("{GARBLED_PROCESSES}");
        }
        let GpuHandle { uuid, whole_uuid } = find(&nvml, choice)?;
        let nvml = Arc::new(nvml);
        let xids = XidMonitor::listen(&nvml, &whole_uuid);
        Ok(Self {
            nvml,
            uuid,
            whole_uuid,
            xids,
            sampled_us: 0,
            silent: false,
            is_wsl: is_wsl(Path::new("/")),
            is_in_pid_namespace: is_in_pid_namespace(Path::new("/")),
        })
    }

    pub(super) fn uuid(&self) -> &str {
        &self.uuid
    }

    pub(super) fn identity(&self) -> Result<Identity, NvmlError> {
        let device = self.nvml.device_by_uuid(self.uuid.as_str())?;
        let whole = self.nvml.device_by_uuid(self.whole_uuid.as_str())?;
        let capability = whole.cuda_compute_capability()?;
        Ok(Identity {
            name: device.name()?,
            vram_bytes_total: allocatable(&device.memory_info()?),
            compute_capability: (capability.major.unsigned_abs(), capability.minor.unsigned_abs()),
        })
    }

    /// Measures the current use.
    ///
    /// An error means that the GPU does not respond. Values that the driver does not support are
    /// omitted.
    pub(super) fn usage(&mut self) -> Result<Usage, NvmlError> {
        let nvml = Arc::clone(&self.nvml);
        let device = nvml.device_by_uuid(self.uuid.as_str())?;
        let whole = nvml.device_by_uuid(self.whole_uuid.as_str())?;
        // Memory that is taken or freed while the list is read must not look unexplained.
        let before = device.memory_info()?;
        let processes =
            if self.is_wsl { None } else { self.if_supported(self.processes(&device))? };
        let after = device.memory_info()?;
        Ok(Usage {
            used_bytes: used(&before).min(used(&after)),
            free_bytes: ByteSize(before.free.max(after.free)),
            processes,
            samples: if self.is_wsl { None } else { self.samples(&device) },
            is_idle: whole.performance_state().is_ok_and(|it| IDLE_STATES.contains(&it.as_c())),
            telemetry: telemetry(&device, &whole),
            celsius_slowdown: whole.temperature_threshold(TemperatureThreshold::Slowdown).ok(),
            xid: self.xids.last(),
        })
    }

    /// Measures only the free memory.
    pub(super) fn free_bytes(&self) -> Result<u64, NvmlError> {
        Ok(self.nvml.device_by_uuid(self.uuid.as_str())?.memory_info()?.free)
    }

    /// Returns all compute and graphics processes on the GPU.
    fn processes(&self, device: &Device<'_>) -> Result<BTreeMap<u32, ListedProcess>, NvmlError> {
        let computing = device.running_compute_processes()?;
        let drawing = match device.running_graphics_processes() {
            // Most MIG instances do not support graphics.
            Err(NvmlError::NotSupported) => Vec::new(),
            drawing => drawing?,
        };
        let mut listed = BTreeMap::new();
        for process in computing.iter().chain(&drawing) {
            let pid = process.pid;
            let group = group_of(pid);
            // A process that does both is in both lists, with the same memory.
            let entry = listed.entry(pid).or_insert_with(|| ListedProcess {
                name: self.name(pid),
                vram_bytes: None,
                computes: computing.iter().any(|other| other.pid == pid),
                draws: drawing.iter().any(|other| other.pid == pid),
                group,
                is_local: group.is_some() && !self.is_in_pid_namespace,
            });
            if let UsedGpuMemory::Used(bytes) = process.used_gpu_memory {
                entry.vram_bytes = entry.vram_bytes.max(Some(ByteSize(bytes)));
            }
        }
        Ok(listed)
    }

    /// Returns `None` for a value that the driver does not provide. This is logged only once.
    fn if_supported<T>(&mut self, answer: Result<T, NvmlError>) -> Result<Option<T>, NvmlError> {
        match answer {
            Ok(reported) => Ok(Some(reported)),
            Err(
                error @ (NvmlError::NoPermission
                | NvmlError::NotSupported
                | NvmlError::FailedToLoadSymbol(_)),
            ) => {
                if !self.silent {
                    info!("the driver does not report memory per process: {error}");
                }
                self.silent = true;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the name of a process from the kernel, or from the driver if the process is in
    /// another PID namespace.
    fn name(&self, pid: u32) -> Option<String> {
        let kernels = fs::read_to_string(format!("/proc/{pid}/comm")).ok();
        let drivers = || {
            let path = self.nvml.sys_process_name(pid, NAME_BYTES_MAX).ok()?;
            Some(Path::new(&path).file_name()?.to_string_lossy().into_owned())
        };
        sanitize(&kernels.or_else(drivers)?)
    }

    /// Returns the newest utilisation in percent of each process that has a new sample, or `None` if
    /// the driver has no samples, as for MIG instances.
    fn samples(&mut self, device: &Device<'_>) -> Option<BTreeMap<u32, u32>> {
        let mut samples = match device.process_utilization_stats(self.sampled_us) {
            Ok(samples) => samples,
            Err(NvmlError::NotFound) => Vec::new(),
            Err(_) => return None,
        };
        // Some drivers fill the rest of the buffer with zeros or garbage (nvtop issue 110).
        let latest_us =
            u64::try_from(jiff::Timestamp::now().as_microsecond()).unwrap_or(0) + FUTURE_US;
        let is_new = |timestamp: u64| timestamp > self.sampled_us && timestamp <= latest_us;
        samples.retain(|sample| is_new(sample.timestamp) && sample.sm_util <= 100);
        samples.sort_by_key(|sample| sample.timestamp);
        self.sampled_us = samples.last().map_or(self.sampled_us, |sample| sample.timestamp);
        Some(samples.iter().map(|sample| (sample.pid, sample.sm_util)).collect())
    }
}

/// Loads the management library.
pub(super) fn init(library: Option<&OsStr>) -> Result<Nvml, NvmlError> {
    Nvml::builder().lib_path(library.unwrap_or_else(|| OsStr::new(LIBRARY))).init()
}

/// Loads the management library, and takes any error for a missing driver.
pub(super) fn load(library: Option<&OsStr>) -> Result<Nvml, ProbeError> {
    init(library).map_err(|error| {
        let why = match error {
            // The loader's message already contains the name of the library.
            NvmlError::LibloadingError(error) => error.to_string(),
            error => format!("{}: {error}", library.map_or(LIBRARY.into(), OsStr::to_string_lossy)),
        };
        ProbeError::NoDriver { why }
    })
}

pub(super) const GARBLED_PROCESSES: &str = "this early 535 driver lists a GPU's processes wrongly, \
    so jobs may stop for an owner who is not there; upgrade it to 535.104 or later";

/// Returns whether a driver of this version may return process records of another size, which makes
/// all but the first unreadable (nvitop PR 79).
pub(super) fn garbles_processes(version: &str) -> bool {
    let mut numbers = version.split('.').map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(535)), Some(Ok(..104))))
}

/// Returns the memory that processes can get: all except the driver's own, which nobody can free.
fn allocatable(memory: &MemoryInfo) -> ByteSize {
    ByteSize(memory.total.saturating_sub(memory.reserved))
}

fn used(memory: &MemoryInfo) -> ByteSize {
    ByteSize(allocatable(memory).0.saturating_sub(memory.free))
}

/// Returns the utilisation of `device`, and the temperature, power and throttling of the `whole`
/// GPU.
fn telemetry(device: &Device<'_>, whole: &Device<'_>) -> Telemetry {
    let reasons = whole.current_throttle_reasons().unwrap_or(ThrottleReasons::NONE);
    let heat = ThrottleReasons::SW_THERMAL_SLOWDOWN | ThrottleReasons::HW_THERMAL_SLOWDOWN;
    let clocks = ThrottleReasons::APPLICATIONS_CLOCKS_SETTING;
    let throttles = [
        (ThrottleReasons::SW_POWER_CAP, Throttle::Power),
        (heat, Throttle::Heat),
        (ThrottleReasons::HW_POWER_BRAKE_SLOWDOWN, Throttle::PowerBrake),
        (clocks, Throttle::Clocks),
    ];
    let throttled = throttles.into_iter().filter(|(bits, _)| reasons.intersects(*bits));
    Telemetry {
        utilization_percent: device.utilization_rates().ok().map(|rates| rates.gpu),
        celsius: whole.temperature(TemperatureSensor::Gpu).ok(),
        milliwatts: whole.power_usage().ok(),
        throttled: throttled.map(|(_, why)| why).collect(),
    }
}

/// Returns the process group of a process, or `None` if the process does not exist.
fn group_of(pid: u32) -> Option<u32> {
    let group = getpgid(Some(Pid::from_raw(i32::try_from(pid).ok()?))).ok()?;
    u32::try_from(group.as_raw()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_early_535_drivers_get_a_warning() {
        let versions = ["535.54.03", "535.104.05", "525.60.13", "570.00", ""];
        assert_eq!(versions.map(garbles_processes), [true, false, false, false, false]);
    }
}
