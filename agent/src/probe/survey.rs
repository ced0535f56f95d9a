//! Survey of the driver and all GPUs, for a diagnosis. It takes no memory on any of them.

use std::path::Path;

use fleetune_shared::Gpu;
use nvml_wrapper::error::NvmlError;

use super::blind_spot::blind_spot;
use super::{GpuSettings, LIBRARY, Probe, ProbeError, find, nvml};

/// NVIDIA's driver as an agent would find it.
#[derive(Debug, Default)]
pub struct DriverSurvey {
    pub version: String,
    /// Known fault of this version.
    pub flaw: Option<&'static str>,
    /// Reason why an agent can miss its owner here, with the remedy.
    pub blind_spot: Option<(&'static str, &'static str)>,
    /// Each GPU or MIG instance, or the reason why an agent cannot open it.
    pub gpus: Vec<Result<Gpu, ProbeError>>,
}

impl DriverSurvey {
    /// Asks the driver. Returns `None` if none is installed.
    ///
    /// # Errors
    /// The driver does not answer, or the library that the user has named does not load.
    pub fn take() -> Result<Option<Self>, ProbeError> {
        let library = std::env::var_os(LIBRARY);
        let driver = match nvml::init(library.as_deref()) {
            Err(NvmlError::LibloadingError(_)) if library.is_none() => return Ok(None),
            driver => driver?,
        };
        let open = |gpu| {
            let settings = GpuSettings { gpu, ..GpuSettings::default() };
            Probe::open_with(&settings, library.as_deref(), |_| Ok(())).map(|probe| probe.gpu)
        };
        let version = driver.sys_driver_version()?;
        let flaw = nvml::garbles_processes(&version).then_some(nvml::GARBLED_PROCESSES);
        let gpus = find::all(&driver)?.into_iter().map(open).collect();
        let blind_spot = blind_spot(Path::new("/"));
        Ok(Some(Self { version, flaw, blind_spot, gpus }))
    }
}
