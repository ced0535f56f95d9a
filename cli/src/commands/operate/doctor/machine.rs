//! Judgement of this machine.

use std::env::consts::ARCH;
use std::path::PathBuf;

use fleetune_agent::VISIBLE_DEVICES;
use fleetune_agent::probe::DriverSurvey;
use fleetune_agent::trial_gpus::CudaDriver;
use fleetune_proto::health::FREE_BYTES_MIN;
use fleetune_shared::ByteSize;

use super::facts::{Fact, LocalAgent, Machine, VERSION};
use super::finding::Status::{Error, Unchecked, Warning};
use super::finding::{Check, Finding};

const REPAIR_DRIVER: &str =
    "make `nvidia-smi` list the GPU; after an upgrade of the driver, reboot";
const OPEN_CUDA: &str =
    "if the message names no remedy, reboot; see `fleetune docs gpus#if-the-gpu-is-not-used`";
const READ_FOLDER: &str = "check the folder and its mount; reading a service's folder needs sudo";

pub(super) fn judge(machine: &Machine) -> Vec<Finding> {
    let kernel = machine.kernel.as_deref().map_or("of an unknown version", str::trim);
    let system = if cfg!(target_os = "macos") { "Darwin" } else { "Linux" };
    let program = Check::Program.ok(format!("fleetune {VERSION} on {system} {kernel}, {ARCH}"));
    let mut findings = vec![program, cuda(machine)];
    findings.extend(match &machine.driver {
        Ok(Some(survey)) => driver(survey),
        Ok(None) => Vec::new(),
        Err(failure) => vec![Check::Driver.failed(Error, failure, REPAIR_DRIVER)],
    });
    findings.extend(machine.disks.iter().map(|it| disk(it, machine)));
    findings.extend(machine.set_aside.iter().map(set_aside));
    findings
        .extend(machine.unread.iter().map(|it| Check::Disks.failed(Unchecked, it, READ_FOLDER)));
    findings.extend(machine.agents.iter().map(agent));
    findings.extend(machine.agents.iter().filter(|it| !it.banned_kernels.is_empty()).map(bans));
    findings
}

fn driver(DriverSurvey { version, flaw, blind_spot, gpus, .. }: &DriverSurvey) -> Vec<Finding> {
    let check = Check::Driver;
    let mut findings =
        Vec::from_iter(flaw.map(|it| check.found(Warning, it, "upgrade the driver")));
    findings.extend(blind_spot.map(|(why, remedy)| check.found(Warning, why, remedy)));
    let broken = gpus.iter().filter_map(|gpu| gpu.as_ref().err());
    findings.extend(broken.map(|error| check.found(Error, error.to_string(), REPAIR_DRIVER)));
    if gpus.is_empty() {
        findings.push(check.found(
            Warning,
            "the driver reports no GPU that can be lent",
            REPAIR_DRIVER,
        ));
    }
    findings.into_iter().map(|finding| finding.about(format!("NVIDIA {version}"))).collect()
}

/// Judges the opening of the CUDA driver. Its fault is no error if this machine's agents do not use it.
fn cuda(machine: &Machine) -> Finding {
    let Machine { cuda, driver: survey, agents, .. } = machine;
    // A named folder may be for a new agent, and one that cannot be read may have any.
    let knows_all_agents = machine.named_folder.is_none()
        && machine.unread.is_empty()
        && machine.disks.iter().all(|(_, free)| free.is_ok());
    let is_unused =
        knows_all_agents && !agents.is_empty() && agents.iter().all(|it| it.computes_on_cpu);
    let broken = if is_unused { Warning } else { Error };
    let check = Check::Driver;
    let version = survey.iter().flatten().map(|it| format!("NVIDIA {}", it.version)).next();
    let lists_gpus = survey.iter().flatten().any(|it| !it.gpus.is_empty());
    let finding = match cuda {
        Ok(CudaDriver::Open(_)) => check.ok("the CUDA driver opens"),
        Ok(CudaDriver::Missing) if lists_gpus => check.found(
            broken,
            "the driver lists a GPU, but its CUDA library, libcuda.so.1, does not load",
            "install the driver's libcuda (a container needs NVIDIA_DRIVER_CAPABILITIES=compute,utility), \
             or use --device cpu",
        ),
        Ok(CudaDriver::Missing) => check.found(
            Unchecked,
            "no CUDA driver is installed",
            "install NVIDIA's driver if this machine should lend a GPU",
        ),
        Ok(CudaDriver::Hidden) => check.found(
            Unchecked,
            format!("{VISIBLE_DEVICES} hides all GPUs"),
            "unset it if this machine should lend a GPU",
        ),
        Ok(CudaDriver::NoGpu) => {
            let status = if lists_gpus { broken } else { Unchecked };
            check.found(status, "the CUDA driver finds no GPU", REPAIR_DRIVER)
        }
        Err(failure) => check.failed(broken, failure, OPEN_CUDA),
    };
    match version {
        Some(version) => finding.about(version),
        None => finding,
    }
}

fn disk((folder, free): &(PathBuf, Fact<ByteSize>), machine: &Machine) -> Finding {
    let finding = match free {
        Ok(free) if free.0 < FREE_BYTES_MIN => Check::Disks.found(
            Error,
            format!("only {free} free"),
            "free space there; see `fleetune docs monitor#free-disk-space`",
        ),
        Ok(free) if machine.filling.contains(folder) => Check::Disks.found(
            Warning,
            format!("the disk is filling up, with {free} left"),
            "free space there, or give the agent a smaller --cache-size; \
             see `fleetune docs monitor#on-an-agent`",
        ),
        Ok(free) => Check::Disks.ok(format!("{free} free")),
        Err(failure) => {
            let status =
                if machine.named_folder.as_ref() == Some(folder) { Error } else { Unchecked };
            Check::Disks.failed(status, failure, READ_FOLDER)
        }
    };
    finding.about(folder.display())
}

fn set_aside((folder, bytes): (&PathBuf, &ByteSize)) -> Finding {
    let message = format!("{bytes} of files that the fleet no longer knows");
    let remedy = "save what is needed, then delete the folder; \
                  see `fleetune docs backup#after-a-restore-or-recovery`";
    Check::Disks.found(Warning, message, remedy).about(folder.display())
}

fn agent(LocalAgent { name, address, admitted, .. }: &LocalAgent) -> Finding {
    let finding = match admitted {
        Ok(()) => Check::Agents.ok(format!("the fleet at {address} admits this agent")),
        // The folder may be left from an agent that is no longer meant to run.
        Err(failure) => Check::Agents.failed(
            Warning,
            failure,
            "check that the agent and its coordinator run, and read the agent's log; a revoked \
             agent needs a new token",
        ),
    };
    finding.about(format!("{name} on this machine"))
}

fn bans(LocalAgent { name, banned_kernels, .. }: &LocalAgent) -> Finding {
    let message = format!(
        "banned kernels: {}; jobs use slower ones, or else go to other GPUs",
        banned_kernels.join(", ")
    );
    let remedy = fleetune_compute::gpu::PLEASE_REPORT;
    Check::Driver.found(Warning, message, remedy).about(format!("{name} on this machine"))
}

/// Judges a trial of the sandbox for Python rewards.
pub(super) fn python(tried: Result<String, String>) -> Finding {
    match tried {
        Ok(python) => Check::Sandbox.ok(format!("Python rewards run in a sandbox, with {python}")),
        Err(why) => Check::Sandbox.found(
            Error,
            format!("an agent would not offer Python rewards: {why}"),
            "remove that cause, or allow single programs with --allow-reward-command",
        ),
    }
}
