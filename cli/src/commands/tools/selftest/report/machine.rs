//! The GPU and the system that a report is about.

use std::env;
use std::path::PathBuf;
use std::sync::Arc;

use fleetune_agent::probe::answers::nvml_answers;
use fleetune_agent::{DeviceChoice, GpuChoice, GpuSettings};
use fleetune_compute::device::visible_gpus;
use fleetune_compute::gpu::Gpu;
use fleetune_compute::gpu::fault::describe_ptx_fallback;
use fleetune_compute::gpu::profile::has_watchdog;
use fleetune_compute::memory::Counter;
use fleetune_compute::open_gpu;
use fleetune_compute::ops::cuda::cublas::installed_cublas;
use fleetune_shared::ByteSize;
use serde_json::{Map, Value, json};

use crate::Failure;

/// Variables that change which GPU and libraries are used.
const VARIABLES: [&str; 5] = [
    "CUDA_VISIBLE_DEVICES",
    "CUDA_DEVICE_ORDER",
    "FLEETUNE_BANNED_KERNELS",
    "FLEETUNE_CUBLAS",
    "FLEETUNE_SPOT_CHECKS",
];

/// The first visible GPU, as the cases find it.
pub(super) struct Machine {
    uuid: String,
    name: String,
    /// Major and minor version of the compute capability.
    pub(super) capability: (u32, u32),
    /// Free memory beside one context.
    pub(super) free: ByteSize,
    /// Library for the cases that compare with cuBLAS.
    pub(super) cublas: Option<PathBuf>,
    /// Whether NVML knows the GPU.
    pub(super) has_nvml: bool,
    /// NVML's answers before and after the GPU was opened.
    pub(super) nvml: Value,
    /// The keys of `gpu` in the report.
    pub(super) facts: Value,
}

impl Machine {
    /// Opens the GPU. The caller closes it again, so that the cases have all its memory.
    pub(super) fn open() -> Result<(Self, Arc<Gpu>), Failure> {
        let visible = visible_gpus()?.and_then(|all| all.into_iter().next());
        // Without a GPU, opening it says why.
        let uuid = visible.map(|gpu| gpu.uuid).unwrap_or_default();
        let idle = nvml_answers(&uuid);
        let gpu = open_gpu(0)?;
        let free = gpu.free()?;
        let opened = nvml_answers(&uuid);
        let facts = json!({
            "name": gpu.name(),
            "ptx_fallback": describe_ptx_fallback(&gpu),
            "has_watchdog": has_watchdog(&gpu)?,
            "memory_bytes_free": free.0,
            "context_bytes_opened": context_bytes(&gpu, &idle, &opened),
            "context_bytes": null,
            // Before any tensor, the count is what estimates assume for the context.
            "context_bytes_estimated": gpu.current(),
        });
        let has_nvml = used(&idle).is_some();
        let nvml = json!({"idle": idle, "opened": opened});
        let name = gpu.name().to_owned();
        let capability = gpu.properties().capability;
        Ok((Self { uuid, name, capability, free, cublas: None, has_nvml, nvml, facts }, gpu))
    }

    /// Measures the context after kernels have run, looks for cuBLAS, and closes the GPU.
    pub(super) fn close(&mut self, gpu: Arc<Gpu>) {
        self.facts["context_bytes"] =
            context_bytes(&gpu, &self.nvml["idle"], &self.nvml_answers()).into();
        self.cublas = installed_cublas(gpu);
    }

    pub(super) fn nvml_answers(&self) -> Value {
        nvml_answers(&self.uuid)
    }

    /// Returns the settings of an agent for this GPU, which is declared only if NVML does not know it.
    pub(super) fn agent_gpu(&self) -> GpuSettings {
        let gpu = GpuChoice::Uuid(self.uuid.clone());
        let settings = GpuSettings { gpu, device: DeviceChoice::Cuda, ..GpuSettings::default() };
        if self.has_nvml {
            return settings;
        }
        GpuSettings { vram: Some(self.free), name: Some(self.name.clone()), ..settings }
    }
}

/// Returns the memory that this process holds on `gpu` besides its tensors, by NVML's answers before
/// it was opened and now.
fn context_bytes(gpu: &Gpu, idle: &Value, now: &Value) -> Option<u64> {
    Some(used(now)?.saturating_sub(used(idle)? + gpu.allocated().0))
}

/// Returns the bytes that all processes use on the GPU, by NVML's answers.
fn used(answers: &Value) -> Option<u64> {
    answers["memory_bytes"]["used"].as_u64()
}

/// Describes the kernel, the driver, the host and the environment.
pub(super) fn system() -> Value {
    let line = |path: &str, start: &str| {
        let text = std::fs::read_to_string(path).ok()?;
        let rest = text.lines().find_map(|line| line.strip_prefix(start))?;
        Some(rest.trim_start_matches(['\t', ' ', ':']).to_owned())
    };
    let variable = |name: &&str| Some(((*name).to_owned(), env::var(name).ok()?.into()));
    json!({
        "linux": fleetune_system::machine::kernel_release().ok(),
        "driver": line("/proc/driver/nvidia/version", ""),
        "cpu": line("/proc/cpuinfo", "model name"),
        "threads": std::thread::available_parallelism().ok(),
        "memory_bytes": fleetune_agent::host_memory().map(|bytes| bytes.0),
        "environment": VARIABLES.iter().filter_map(variable).collect::<Map<_, _>>(),
    })
}
