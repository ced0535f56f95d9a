//! The check of a GPU by a child process, so that the caller takes no memory on it, and survives a
//! kernel that crashes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use fleetune_blobs::create_private;
use fleetune_compute::device::visible_gpus;
use fleetune_compute::gpu::crashes::add_crashed_kernels;
use fleetune_compute::{EngineError, GpuInfo, open_gpu};
use fleetune_shared::host_link::HostLink;
use serde::Deserialize;
use serde_json::Value;
use tracing::warn;

use crate::child_failure::failure_of;
use crate::compile_cache::{CACHE_PATH, CompileCache};
use crate::gpu_choice::VISIBLE_DEVICES;
use crate::supervisor::own_program;

/// Output of `selftest --quick` for a GPU that can be used.
#[derive(Default, Deserialize)]
pub(super) struct Findings {
    /// The kernels with the reasons.
    pub(super) banned_kernels: BTreeMap<String, String>,
    /// Those among them that later processes must ban without a trial.
    #[serde(default)]
    pub(super) crashed_kernels: Vec<String>,
    /// Warning that the machine code did not load.
    pub(super) ptx_fallback: Option<String>,
    #[serde(default)]
    pub(super) host_link: HostLink,
    /// Error that kept a part of `host_link` from being measured.
    pub(super) host_link_error: Option<String>,
}

/// Like [`GpuInfo::first`], also if kernels crash. This process and its trainers then ban those.
///
/// # Errors
/// If there is a GPU that cannot be used.
pub fn first_gpu() -> Result<Option<GpuInfo>, EngineError> {
    if visible_gpus()?.is_none_or(|gpus| gpus.is_empty()) {
        return Ok(None);
    }
    // A single command plans nothing by the bus, and would only start later.
    let findings = findings_of(quick_test(&own_program()).arg("--only-kernels"))?;
    add_crashed_kernels(findings.crashed_kernels);
    let gpu = open_gpu(0)?;
    Ok(Some(GpuInfo { name: gpu.name().to_owned(), free: gpu.free()? }))
}

/// Lets `program` check the GPU with a UUID, or the first. Fails if it cannot be used. What the driver
/// compiles stays in `compiled`.
pub(super) fn check(
    program: &Path,
    uuid: Option<&str>,
    compiled: Option<&CompileCache>,
) -> Result<Findings, EngineError> {
    let mut command = quick_test(program);
    command.envs(uuid.map(|uuid| (VISIBLE_DEVICES, uuid)));
    if let Some(folder) = compiled.map(CompileCache::path) {
        if let Err(error) = create_private(folder) {
            let folder = folder.display();
            warn!("{folder}: {error}; compiled kernels are not kept");
        }
        command.env(CACHE_PATH, folder);
    }
    findings_of(&mut command)
}

fn quick_test(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(["selftest", "--device", "cuda", "--quick", "--output", "json"]);
    command
}

fn findings_of(command: &mut Command) -> Result<Findings, EngineError> {
    let checked = command.output();
    let checked =
        checked.map_err(|error| EngineError::io(Path::new(command.get_program()), error))?;
    let printed: Value = serde_json::from_slice(&checked.stdout).unwrap_or_default();
    match Findings::deserialize(&printed) {
        Ok(findings) => Ok(findings),
        // The program of `--trainer` may answer by its status alone.
        Err(_) if checked.status.success() => Ok(Findings::default()),
        Err(_) if printed["error"]["code"] == "input" => {
            Err(EngineError::input(failure_of(&checked)))
        }
        Err(_) => Err(EngineError::machine(failure_of(&checked))),
    }
}
