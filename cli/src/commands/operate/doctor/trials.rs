//! Trials with real trainers: on the CPU for each file system of an agent, then on each idle GPU.
//! The CPU comes first, so that a fault of the sandbox is not blamed on a driver.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_agent::isolation::{SANDBOX_REMEDY, sandbox};
use fleetune_agent::runner::trial::{Trial, TrialError};
use fleetune_agent::trial_gpus::{CudaDriver, TrialGpu};
use fleetune_agent::{ShutdownSignals, own_program};
use fleetune_compute::error::capability_min;
use fleetune_compute::gpu::PLEASE_REPORT;

use super::facts::Machine;
use super::finding::Status::{Error, Unchecked, Warning};
use super::finding::{Check, Finding};
use crate::Failure;
use crate::demo_assets;
use crate::fleet::data_folder;
use crate::output::Output;

/// Time for a trial. On a new kind of GPU, the driver first compiles the kernels.
const TRIAL_WITHIN: Duration = Duration::from_secs(300);

/// Runs the trials and judges them.
///
/// # Errors
/// A signal has ended them.
pub(super) async fn run(
    machine: &Machine,
    limit: Duration,
    output: &Output,
) -> Result<Vec<Finding>, Failure> {
    let program = own_program();
    let model = demo_assets::model();
    let trial = Trial { program: &program, model: &model, time_limit: TRIAL_WITHIN.max(limit) };
    // A signal must not end the process before the trial has removed its files.
    let signals = ShutdownSignals::catch();
    let mut signals =
        signals.map_err(|it| Failure::new("io", format!("catching signals: {it}")))?;
    tokio::select! {
        findings = run_all(&trial, machine, output) => Ok(findings),
        _ = signals.next() => Err(Failure::Interrupted(None)),
    }
}

async fn run_all(trial: &Trial<'_>, machine: &Machine, output: &Output) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut working = None;
    for folder in folders(machine) {
        let tried = trial.run(&folder, None).await;
        let tried = tried.map(|()| sandbox());
        findings.push(on_cpu(&tried, !machine.agent_folders.is_empty()).about(folder.display()));
        if tried.is_ok() {
            working.get_or_insert(folder);
        }
    }
    if findings.is_empty() {
        let why = "no trainer was tried, because no data folder can be read";
        findings.push(Check::Sandbox.found(
            Unchecked,
            why,
            "name a readable folder with --data-dir",
        ));
    }
    let Ok(CudaDriver::Open(gpus)) = &machine.cuda else { return findings };
    for gpu in gpus {
        findings.push(match gpu {
            Ok(gpu) => on_gpu(trial, gpu, working.as_deref(), output).await.about(&gpu.name),
            Err(error) => Check::Driver.blocked(&format!("a GPU was not tried: {error}")),
        });
    }
    findings
}

/// Returns one folder of an agent for each file system, or else the folder that a new agent would
/// use. Only folders that have answered count, since a file system may hang.
fn folders(machine: &Machine) -> Vec<PathBuf> {
    if machine.agent_folders.is_empty() && machine.named_folder.is_none() {
        // The findings about disks have the error.
        let usual = data_folder("").ok();
        let answered = machine.disks.iter().filter(|(_, free)| free.is_ok());
        let answered = answered.map(|(folder, _)| folder.clone());
        return answered.filter(|folder| Some(folder) == usual.as_ref()).collect();
    }
    let mut devices = BTreeSet::new();
    let is_new = |folder: &&PathBuf| folder.metadata().map_or(true, |it| devices.insert(it.dev()));
    machine.agent_folders.iter().filter(is_new).cloned().collect()
}

/// Judges a trial on the CPU, whose result is the kernel's version of Landlock, or the reason why the
/// machine has no sandbox.
pub(super) fn on_cpu(tried: &Result<Result<i32, &str>, TrialError>, has_agent: bool) -> Finding {
    let check = Check::Sandbox;
    match tried {
        Ok(Ok(version)) => check.ok(format!(
            "a trainer under Landlock {version} and seccomp trained and published a result"
        )),
        Ok(Err(why)) => check.found(
            Warning,
            format!(
                "a trainer works, but has no sandbox, as {why}; an agent here runs only your own \
                 jobs, and joins no fleet of other users or machines"
            ),
            SANDBOX_REMEDY,
        ),
        Err(TrialError::Folder(why)) => check.found(
            // A machine that only submits jobs needs no such folder.
            if has_agent { Error } else { Unchecked },
            format!("no trainer can be started: {why}"),
            "make the folder writable and free space there, or choose another with --data-dir",
        ),
        Err(TrialError::Trainer(why)) => check.found(
            Error,
            format!("a confined trainer fails: {why}"),
            "if the error names a file, try --data-dir on a local disk; else please report it",
        ),
    }
}

/// Tries a GPU, unless it is busy or no `folder` has passed its trial on the CPU.
async fn on_gpu(
    trial: &Trial<'_>,
    gpu: &TrialGpu,
    folder: Option<&Path>,
    output: &Output,
) -> Finding {
    let check = Check::Driver;
    if gpu.is_too_old {
        let why = format!("not tried, because jobs need compute capability {}", capability_min());
        return check.found(Unchecked, why, "lend another GPU with --gpu");
    }
    if let Some(work) = gpu.busy_with() {
        let remedy = "run this again while the GPU is idle";
        return check.found(Unchecked, format!("not tried, because {work}"), remedy);
    }
    let Some(folder) = folder else {
        return check.blocked("not tried, because no trainer has worked on the CPU");
    };
    output.note(&format!("trying {}", gpu.name));
    match trial.run(folder, Some(gpu)).await {
        Ok(()) => check.ok("a trainer computed on this GPU and published a result"),
        Err(error) => check.found(
            Error,
            format!("a trainer works on the CPU, but fails on this GPU: {error}"),
            &format!("if the error names no remedy, {PLEASE_REPORT}"),
        ),
    }
}
