//! GPU that this agent lends: a GPU or MIG instance reported by the driver, or a GPU declared by
//! the owner.
//!
//! ```text
//!   --vram given ──────────────▶ declared      scheduler and trainer respect the given size;
//!                                              the CPU computes, or with --device cuda the GPU
//!   a driver responds ─────────▶ NVML          size and use by others from the driver
//!   neither ───────────────────▶ error
//! ```
//!
//! `crate::owner` measures periodically and decides whether the GPU is available.

pub mod answers;
mod attribution;
mod blind_spot;
pub mod check;
mod find;
mod load;
mod nvml;
mod pid_namespace;
pub mod settings;
mod snapshot;
mod survey;
mod usage;
mod wsl;
mod xid;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;
use std::time::Instant;

use fleetune_shared::host_link::HostLink;
use fleetune_shared::{ByteSize, Device, Gpu, GpuTier, Offer};
use nvml_wrapper::error::NvmlError;
use thiserror::Error;
use tracing::{info, warn};

use crate::compile_cache::CompileCache;
use attribution::Attribution;
use nvml::NvmlDevice;
pub use settings::{DeviceChoice, GpuSettings};
use snapshot::sanitize;
pub use snapshot::{ForeignProcess, GpuSnapshot};
pub(crate) use snapshot::{Measurement, MemoryUsage};
pub use survey::DriverSurvey;

use crate::gpu_choice::{GpuChoice, VISIBLE_DEVICES};
use crate::reservations::{Trainer, Trainers};

/// Environment variable with the path of the management library, if the default does not apply.
pub const LIBRARY: &str = "FLEETUNE_NVML";

/// Reason why no GPU can be lent.
#[derive(Debug, Error)]
pub enum ProbeError {
    /// No driver was found, and no GPU was declared.
    #[error(
        "no NVIDIA driver here: {why}; install the driver, name its library in {LIBRARY}, \
         or declare a GPU: --device cpu --vram 10GiB --gpu-name \"RTX 3080\""
    )]
    NoDriver {
        /// Library that was tried, with the error message.
        why: String,
    },
    /// The driver has fewer GPUs.
    #[error(
        "gpu {index}: the driver reports {count} GPUs, numbered from 0; choose one with --gpu or {VISIBLE_DEVICES}"
    )]
    NoSuchGpu { index: u32, count: u32 },
    /// `--gpu all` found nothing.
    #[error("--gpu all: the driver reports no GPU, or {VISIBLE_DEVICES} hides all of them")]
    NoneVisible,
    /// A list names one GPU by its index and by its UUID.
    #[error("--gpu: GPU {0} is named twice")]
    NamedTwice(GpuChoice),
    /// The driver has no device with this UUID.
    #[error("--gpu {uuid}: the driver knows none of that name; it knows {there}")]
    NoSuchUuid {
        uuid: String,
        /// Available devices.
        there: String,
    },
    /// The whole GPU was selected, but it is divided into MIG instances.
    #[error(
        "gpu {index} is divided into MIG instances, and each of them takes an agent of its own; choose one with --gpu: \
         {parts}"
    )]
    Divided {
        index: u32,
        /// Available MIG instances.
        parts: String,
    },
    /// The GPU is in MIG mode and has no instances.
    #[error(
        "gpu {index} is in MIG mode and has no instances: make some (`nvidia-smi mig -i {index} -cgi PROFILES -C`), or \
         end that mode (`nvidia-smi -i {index} -mig 0`)"
    )]
    NotYetDivided { index: u32 },
    /// A MIG instance was selected, but the GPU is not divided.
    #[error(
        "--gpu {index}:{instance}: gpu {index} is not divided into MIG instances; --gpu {index} offers the whole GPU"
    )]
    Undivided { index: u32, instance: u32 },
    /// The GPU has no such MIG instance.
    #[error(
        "--gpu {index}:{instance}: gpu {index} has no such MIG instance; choose one with --gpu: {parts}"
    )]
    NoSuchInstance {
        index: u32,
        instance: u32,
        /// Available MIG instances.
        parts: String,
    },
    /// The GPU failed its check.
    #[error(
        "GPU {name} is not offered: {why}; to try the fleet without this GPU, \
         start the agent with --device cpu; see `fleetune docs gpus#if-the-gpu-is-not-used`"
    )]
    Unusable {
        name: String,
        /// Error message of the check.
        why: String,
    },
    /// The driver returned an error.
    #[error("the NVIDIA driver does not answer: {0}")]
    Nvml(#[from] NvmlError),
}

/// Result of one measurement.
#[derive(Clone, Debug)]
pub struct GpuReading {
    /// GPU and memory used by others. The GPU is marked as available, because `crate::owner`
    /// decides about that. If the driver does not respond, all memory counts as used.
    pub offer: Offer,
    /// Measured values, or the error message of the driver.
    pub snapshot: Result<GpuSnapshot, String>,
}

/// Source of all measurements of the GPU.
#[derive(Debug)]
pub struct Probe {
    gpu: Gpu,
    max_jobs: Option<u32>,
    labels: BTreeSet<String>,
    driver: Option<NvmlDevice>,
    /// Name of the device for CUDA, if trainers compute on one.
    cuda_name: Option<String>,
    attribution: Attribution,
    /// Start of the clock of [`Probe::measure`].
    opened: Instant,
    /// `true` while the driver does not respond, so that this is logged only once.
    lost: bool,
    /// Kernels that failed the check.
    pub(crate) banned_kernels: Vec<String>,
    /// Those among them that crashed it, which trainers must not try.
    pub(crate) crashed_kernels: Vec<String>,
    /// Bus and lockable memory, as the check has measured them.
    pub(crate) host_link: HostLink,
}

impl Probe {
    /// Finds the GPU described by `settings`. Trainers, which are processes of `program`, compute on
    /// it if it passes a check. The check leaves the kernels that the driver compiles in `compiled`.
    ///
    /// # Errors
    /// No driver and no declared GPU, a choice that this machine does not support, or a GPU that
    /// fails the check.
    pub(crate) fn open(
        settings: &GpuSettings,
        program: &Path,
        compiled: Option<&CompileCache>,
    ) -> Result<Self, ProbeError> {
        let library = std::env::var_os(LIBRARY);
        let findings = Cell::default();
        let mut probe = Self::open_with(settings, library.as_deref(), |uuid| {
            findings.set(check::check(program, uuid, compiled).map_err(|error| error.to_string())?);
            Ok(())
        })?;
        let check::Findings {
            banned_kernels,
            crashed_kernels,
            ptx_fallback,
            host_link,
            host_link_error,
        } = findings.take();
        probe.crashed_kernels = crashed_kernels;
        probe.host_link = host_link;
        let name = &probe.gpu.name;
        if let Some(measured) = host_link.describe() {
            info!("GPU {name} and host memory: {measured}");
        }
        if let Some(error) = host_link_error {
            warn!("GPU {name}: not measured: {error}");
        }
        if let Some(warning) = ptx_fallback {
            warn!("GPU {name}: {warning}");
        }
        for (kernel, why) in banned_kernels {
            warn!(
                "GPU {name}: the kernel `{kernel}` is banned ({why}); jobs use a slower one, or else go to other GPUs"
            );
            probe.banned_kernels.push(kernel);
        }
        Ok(probe)
    }

    /// Finds the GPU as `open` does, with the management library at the path `library`. `check`
    /// checks the GPU with a UUID, or returns an error message.
    ///
    /// # Errors
    /// As `open`.
    pub fn open_with(
        settings: &GpuSettings,
        library: Option<&OsStr>,
        check: impl Fn(Option<&str>) -> Result<(), String>,
    ) -> Result<Self, ProbeError> {
        let device = settings.computing_device();
        let probe = match settings.vram {
            Some(vram) if device == Device::Cuda => {
                let cuda_name = Some(cuda_name(settings, library)?);
                Self { cuda_name, ..Self::declared(settings, vram, device) }
            }
            Some(vram) => Self::declared(settings, vram, device),
            None => Self::from_driver(settings, device, library)?,
        };
        if device == Device::Cuda {
            let name = probe.gpu.name.clone();
            check(probe.gpu_uuid()).map_err(|why| ProbeError::Unusable { name, why })?;
            if probe.gpu.tier() == GpuTier::Slow {
                info!(
                    "GPU {} computes without tensor cores; faster GPUs get jobs first",
                    probe.gpu.name
                );
            }
        }
        Ok(probe)
    }

    fn declared(settings: &GpuSettings, vram: ByteSize, device: Device) -> Self {
        let name = settings.name.clone().unwrap_or_else(|| "declared".into());
        match device {
            Device::Cuda => info!("GPU {name}, {vram}, as declared"),
            Device::Cpu => info!("GPU {name}, {vram}, as declared; computing on the CPU"),
        }
        let gpu = Gpu { name, vram_bytes_total: vram, compute_capability: None, device };
        Self::of(settings, gpu, None)
    }

    fn from_driver(
        settings: &GpuSettings,
        device: Device,
        library: Option<&OsStr>,
    ) -> Result<Self, ProbeError> {
        let driver = NvmlDevice::open(library, &settings.gpu)?;
        let identity = driver.identity()?;
        let name = settings.name.clone().unwrap_or(identity.name);
        let total = identity.vram_bytes_total;
        match device {
            Device::Cuda => info!("GPU {name}, {total}"),
            Device::Cpu => info!("GPU {name}, {total}, from the driver; computing on the CPU"),
        }
        let gpu = Gpu {
            name,
            vram_bytes_total: total,
            compute_capability: Some(identity.compute_capability),
            device,
        };
        Ok(Self::of(settings, gpu, Some(driver)))
    }

    fn of(settings: &GpuSettings, gpu: Gpu, driver: Option<NvmlDevice>) -> Self {
        let GpuSettings { max_jobs, labels, .. } = settings.clone();
        let computing = driver.as_ref().filter(|_| gpu.device == Device::Cuda);
        let cuda_name = computing.map(|driver| driver.uuid().to_owned());
        Self {
            gpu,
            max_jobs,
            labels,
            driver,
            cuda_name,
            attribution: Attribution::default(),
            opened: Instant::now(),
            lost: false,
            banned_kernels: Vec::new(),
            crashed_kernels: Vec::new(),
            host_link: HostLink::default(),
        }
    }

    /// Returns the device for computation.
    pub fn device(&self) -> Device {
        self.gpu.device
    }

    /// Returns the UUID of the GPU or MIG instance, if trainers compute on it. For a declared GPU
    /// on a machine without the management library, it is the owner's choice as given.
    pub fn gpu_uuid(&self) -> Option<&str> {
        self.cuda_name.as_deref()
    }

    /// Returns whether the owner allows bookings of the GPU.
    pub(crate) fn is_bookable(&self) -> bool {
        self.labels.contains(fleetune_shared::booking::BOOKABLE_LABEL)
    }

    /// Returns why the agent can miss its owner on this GPU, with the remedy.
    pub(crate) fn blind_spot(&self) -> Option<(&'static str, &'static str)> {
        self.driver.as_ref().and_then(|_| blind_spot::blind_spot(Path::new("/")))
    }

    /// Measures the GPU. `trainers` contains the process IDs of our trainers, each of which may hold
    /// any amount of memory.
    pub fn measure(&mut self, trainers: &BTreeSet<u32>) -> GpuReading {
        let vram_bytes = Some(self.gpu.vram_bytes_total);
        let trainer = |pid: &u32| {
            (u64::from(*pid), Trainer { pid: Some(*pid), vram_bytes, ..Trainer::default() })
        };
        let now_ms = self.opened.elapsed().as_millis() as u64;
        let (offer, measured) = self.measure_at(now_ms, || trainers.iter().map(trainer).collect());
        GpuReading { offer, snapshot: measured.map(|measured| measured.snapshot) }
    }

    /// Measures the GPU at a time of a monotonic clock. `trainers` is called after the driver has
    /// answered, so that it includes each one that the driver has seen start.
    pub(crate) fn measure_at(
        &mut self,
        now_ms: u64,
        trainers: impl FnOnce() -> Trainers,
    ) -> (Offer, Result<Measurement, String>) {
        let measured = self.ask_driver(now_ms, trainers);
        if let (Err(error), false) = (&measured, self.lost) {
            warn!("GPU {} does not respond: {error}; it gets no jobs", self.gpu.name);
        }
        if self.lost && measured.is_ok() {
            info!("GPU {} responds again", self.gpu.name);
        }
        self.lost = measured.is_err();
        let foreign = measured.as_ref().map_or(self.gpu.vram_bytes_total, |it| it.foreign_bytes);
        let offer = Offer {
            vram_bytes_foreign: foreign,
            max_jobs_per_gpu: self.max_jobs,
            labels: self.labels.clone(),
            ..Offer::of(self.gpu.clone())
        };
        (offer, measured)
    }

    /// Returns whether the driver confirms that `bytes` are free, which costs less than a measurement.
    pub(crate) fn has_free(&self, bytes: u64) -> bool {
        self.driver.as_ref().is_some_and(|it| it.free_bytes().is_ok_and(|free| free >= bytes))
    }

    fn ask_driver(
        &mut self,
        now_ms: u64,
        trainers: impl FnOnce() -> Trainers,
    ) -> Result<Measurement, String> {
        let Some(driver) = &mut self.driver else { return Ok(Measurement::default()) };
        let usage = driver.usage().map_err(|error| {
            sanitize(&error.to_string()).unwrap_or_else(|| "an error without a message".into())
        })?;
        let mut trainers = trainers();
        if self.gpu.device == Device::Cpu {
            trainers.values_mut().for_each(|trainer| trainer.vram_bytes = None);
        }
        let mut measured = self.attribution.divide(usage, &trainers, now_ms);
        if driver.is_wsl {
            // Windows pages a GPU's memory out, so jobs make no allocation fail.
            measured.memory_usage = None;
        }
        Ok(measured)
    }
}

/// Returns all GPUs and MIG instances of this machine.
///
/// # Errors
/// There is no driver, or it does not answer.
pub(crate) fn all_gpus() -> Result<Vec<GpuChoice>, ProbeError> {
    Ok(find::all(&nvml::load(std::env::var_os(LIBRARY).as_deref())?)?)
}

/// Returns the name of the chosen GPU for CUDA. A UUID is preferred, because CUDA and `nvidia-smi`
/// may number GPUs differently.
fn cuda_name(settings: &GpuSettings, library: Option<&OsStr>) -> Result<String, ProbeError> {
    match (NvmlDevice::open(library, &settings.gpu), &settings.gpu) {
        (Err(ProbeError::NoDriver { .. }), GpuChoice::Index(_) | GpuChoice::Uuid(_)) => {
            Ok(settings.gpu.to_string())
        }
        (opened, _) => Ok(opened?.uuid().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use fleetune_stub_nvml::{Answers, GpuAnswer, ProcessAnswer, Stub};

    use super::*;

    #[test]
    fn trainer_is_not_a_foreign_process() {
        let gpu = |used, processes| {
            let uuid = "GPU-0".to_owned();
            let gpu = GpuAnswer { uuid, total: 1000, used, processes, ..GpuAnswer::default() };
            Answers { gpus: vec![gpu], ..Answers::default() }
        };
        let process = |pid, used| ProcessAnswer { pid, used, ..ProcessAnswer::default() };
        let folder = tempfile::tempdir().unwrap();
        let stub = Stub::install(folder.path(), &gpu(100, vec![process(1, Some(100))])).unwrap();
        let library = fleetune_stub_nvml::library().unwrap();
        let settings = GpuSettings::default();
        let mut probe =
            Probe::from_driver(&settings, Device::Cuda, Some(library.as_os_str())).unwrap();
        let mut foreign = |trainers: &[u32]| {
            probe.measure(&trainers.iter().copied().collect()).offer.vram_bytes_foreign.0
        };
        assert_eq!(foreign(&[]), 100);

        let both = |ours| vec![process(1, Some(100)), process(2, ours)];
        stub.answer(&gpu(700, both(Some(600)))).unwrap();
        assert_eq!(foreign(&[2]), 100);

        // Without memory per process, the earlier value counts.
        stub.answer(&gpu(800, both(None))).unwrap();
        assert_eq!(foreign(&[2]), 100);

        // Our trainer has ended, and others use more memory.
        stub.answer(&gpu(300, vec![process(1, Some(300))])).unwrap();
        assert_eq!(foreign(&[]), 300);

        assert_eq!(probe.gpu_uuid(), Some("GPU-0"));

        // Under WSL2 the list is empty or fails even on a busy GPU. Only the sum tells of the owner.
        for processes_error in [0, 999] {
            let mut probe =
                Probe::from_driver(&settings, Device::Cuda, Some(library.as_os_str())).unwrap();
            probe.driver.as_mut().unwrap().is_wsl = true;
            let mut answers = gpu(900, Vec::new());
            answers.gpus[0].processes_error = processes_error;
            stub.answer(&answers).unwrap();
            let idle = probe.measure(&BTreeSet::new()).snapshot.unwrap();
            assert_eq!(
                (idle.lists_processes, idle.vram_bytes_foreign),
                (false, Some(ByteSize(900)))
            );
            let busy = probe.measure(&[7].into()).snapshot.unwrap();
            assert_eq!((busy.vram_bytes_foreign, busy.load_percent), (None, None));
        }

        // On a MIG instance, the trainer may see only this instance.
        let divided = Answers { gpus: vec![GpuAnswer::a100_divided()], ..Answers::default() };
        stub.answer(&divided).unwrap();
        let settings = GpuSettings { gpu: "0:1".parse().unwrap(), ..settings };
        let probe = Probe::from_driver(&settings, Device::Cuda, Some(library.as_os_str())).unwrap();
        assert_eq!(probe.gpu_uuid(), Some("MIG-1"));
    }
}
