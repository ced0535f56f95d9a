//! GPUs for a trial (`crate::runner::trial`). Finding them takes no memory on any.

use std::collections::BTreeSet;
use std::env;

use fleetune_compute::EngineError;
use fleetune_compute::device::visible_gpus;
use fleetune_compute::gpu::driver::VisibleGpu;
use fleetune_shared::{ByteSize, GpuTier, Offer};

use crate::gpu_choice::{GpuChoice, VISIBLE_DEVICES, as_cuda_counts};
use crate::probe::{GpuSettings, LIBRARY, Measurement, Probe, ProbeError, all_gpus};
use crate::reservations::Trainers;

/// Utilisation from which a GPU counts as busy. A desktop stays below it.
const LOAD_PERCENT_BUSY: u32 = 50;

/// Answer of the CUDA driver.
#[derive(Debug)]
pub enum CudaDriver {
    /// Its library does not load.
    Missing,
    /// [`VISIBLE_DEVICES`] hides all GPUs.
    Hidden,
    NoGpu,
    /// Each GPU that an agent could lend, or the reason why it could not open it.
    Open(Vec<Result<TrialGpu, ProbeError>>),
}

/// GPU or MIG instance.
#[derive(Debug)]
pub struct TrialGpu {
    /// Its number, name and memory.
    pub name: String,
    /// Whether it is below the compute capability that jobs need, as a card for the display may be.
    pub is_too_old: bool,
    /// `None` for the first GPU of a machine without the management library.
    pub(crate) uuid: Option<String>,
}

impl TrialGpu {
    /// Measures the work that a trial would disturb now: an agent takes the trial for its owner, and
    /// stops its job.
    #[must_use]
    pub fn busy_with(&self) -> Option<String> {
        match probe(GpuChoice::Uuid(self.uuid.clone()?)) {
            Ok(mut probe) => match probe.measure_at(0, Trainers::new) {
                (offer, Ok(measured)) => work(&offer, &measured),
                (_, Err(why)) => Some(format!("its use is unknown: {why}")),
            },
            Err(error) => Some(format!("its use is unknown: {error}")),
        }
    }
}

impl CudaDriver {
    /// Initialises the driver in this process, and lists the visible GPUs. `keeps_numbering` tells
    /// whether an agent of this machine counts a value of [`VISIBLE_DEVICES`] as NVML does.
    ///
    /// # Errors
    /// The driver's own error, with its remedy.
    pub fn open(keeps_numbering: impl FnOnce(&str) -> bool) -> Result<Self, EngineError> {
        let visible = env::var_os(VISIBLE_DEVICES).map(|it| it.to_string_lossy().into_owned());
        let listed = visible.as_deref().map(GpuChoice::visible);
        let is_kept = visible.as_deref().is_some_and(keeps_numbering);
        let Some(cuda) = visible_gpus()? else { return Ok(Self::Missing) };
        if cuda.is_empty() {
            return Ok(if listed.as_ref().is_some_and(Vec::is_empty) {
                Self::Hidden
            } else {
                Self::NoGpu
            });
        }
        Ok(Self::Open(gpus(listed, &cuda, is_kept)))
    }
}

/// Opens the GPUs that [`VISIBLE_DEVICES`] has `listed`, which CUDA sees as `cuda`, or else all.
/// Numbers are those of NVML if their meaning `is_kept`.
fn gpus(
    listed: Option<Vec<GpuChoice>>,
    cuda: &[VisibleGpu],
    is_kept: bool,
) -> Vec<Result<TrialGpu, ProbeError>> {
    let open_listed = |(place, entry): (usize, GpuChoice)| {
        if is_kept && matches!(entry, GpuChoice::Index(_)) {
            return open(entry.clone(), &entry);
        }
        open(as_cuda_counts(entry.clone(), cuda.get(place)), &entry)
    };
    match all_gpus() {
        Ok(all) => match listed {
            Some(listed) => listed.into_iter().enumerate().map(open_listed).collect(),
            None => all.iter().map(|gpu| open(gpu.clone(), gpu)).collect(),
        },
        Err(ProbeError::NoDriver { .. }) => {
            vec![Ok(TrialGpu { name: "the first GPU".into(), is_too_old: false, uuid: None })]
        }
        Err(error) => vec![Err(error)],
    }
}

/// Opens a GPU without computing on it.
pub(crate) fn probe(gpu: GpuChoice) -> Result<Probe, ProbeError> {
    let settings = GpuSettings { gpu, ..GpuSettings::default() };
    Probe::open_with(&settings, env::var_os(LIBRARY).as_deref(), |_| Ok(()))
}

/// Opens `gpu`, which the user knows as `called`.
fn open(gpu: GpuChoice, called: &GpuChoice) -> Result<TrialGpu, ProbeError> {
    let mut probe = probe(gpu)?;
    let reading = probe.measure(&BTreeSet::new());
    let gpu = &reading.offer.gpu;
    Ok(TrialGpu {
        name: format!("GPU {called} ({}, {})", gpu.name, gpu.vram_bytes_total),
        is_too_old: gpu.tier() == GpuTier::Unusable,
        uuid: probe.gpu_uuid().map(str::to_owned),
    })
}

/// Describes work on the GPU that is more than a desktop. In a container, the driver may list no
/// processes or no names, so memory and load count too.
fn work(offer: &Offer, Measurement { snapshot, graphics, .. }: &Measurement) -> Option<String> {
    let is_ours = |name: &String| name.starts_with("fleetune");
    let mut processes = snapshot.foreign_processes.iter();
    if let Some(process) = processes.find(|it| it.name.as_ref().is_some_and(is_ours)) {
        return Some(format!("process {} of Fleetune uses it", process.pid));
    }
    let mut processes = snapshot.foreign_processes.iter();
    if let Some(process) = processes.find(|it| it.name.is_none() && !graphics.contains(&it.pid)) {
        return Some(format!("process {} computes on it, and may be a job", process.pid));
    }
    if offer.vram_bytes_foreign > ByteSize(offer.gpu.vram_bytes_total.0 / 4) {
        return Some(format!("{} of its memory is in use", offer.vram_bytes_foreign));
    }
    let load = snapshot.load_percent.filter(|percent| *percent >= LOAD_PERCENT_BUSY);
    load.map(|percent| format!("its load is {percent} %"))
}
