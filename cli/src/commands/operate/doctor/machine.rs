//! Judgement of this machine.

use std::env::consts::ARCH;
use std::path::PathBuf;

use fleetune_agent::probe::DriverSurvey;
use fleetune_proto::health::FREE_BYTES_MIN;
use fleetune_shared::ByteSize;

use super::facts::{Fact, LocalAgent, Machine, VERSION};
use super::finding::Status::{Error, Unchecked, Warning};
use super::finding::{Check, Finding};

const REPAIR_DRIVER: &str =
    "make `nvidia-smi` list the GPU; after an upgrade of the driver, reboot";
const READ_FOLDER: &str = "check the folder and its mount; that of a service needs sudo";

pub(super) fn judge(machine: &Machine) -> Vec<Finding> {
    let kernel = machine.kernel.as_deref().map_or("of an unknown version", str::trim);
    let program = Check::Program.ok(format!("fleetune {VERSION} on Linux {kernel}, {ARCH}"));
    let mut findings = vec![program, sandbox(&machine.sandbox)];
    findings.extend(match &machine.driver {
        Ok(Some(survey)) => driver(survey),
        Ok(None) => vec![Check::Driver.found(
            Unchecked,
            "no NVIDIA driver is installed",
            "install one if this machine should lend a GPU",
        )],
        Err(failure) => vec![Check::Driver.failed(Error, failure, REPAIR_DRIVER)],
    });
    findings.extend(machine.disks.iter().map(disk));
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
    findings.extend(gpus.iter().map(|gpu| match gpu {
        Ok(gpu) => check.ok(format!("{}, {}", gpu.name, gpu.vram_bytes_total)),
        Err(error) => check.found(Error, error.to_string(), REPAIR_DRIVER),
    }));
    findings.push(match gpus.is_empty() {
        true => check.found(Warning, "it reports no GPU that can be lent", REPAIR_DRIVER),
        // An agent could take the test for its owner's work, and end its job.
        false => check.found(
            Unchecked,
            "no computation was tried",
            "run `fleetune selftest --device cuda --quick` while the GPU is free",
        ),
    });
    findings.into_iter().map(|finding| finding.about(format!("NVIDIA {version}"))).collect()
}

fn sandbox(limits_files: &Fact<bool>) -> Finding {
    match limits_files {
        Ok(true) => Check::Sandbox.ok("Landlock and seccomp confine trainers"),
        Ok(false) => Check::Sandbox.found(
            Warning,
            "this kernel has no Landlock, so a trainer can read all files of its user",
            "use Linux 5.13 or later with Landlock enabled, or run the agent as a system service",
        ),
        Err(failure) => Check::Sandbox.failed(
            Error,
            failure,
            "allow the system calls of seccomp and Landlock in this container or service",
        ),
    }
}

fn disk((folder, free): &(PathBuf, Fact<ByteSize>)) -> Finding {
    let finding = match free {
        Ok(free) if free.0 >= FREE_BYTES_MIN => Check::Disks.ok(format!("{free} free")),
        Ok(free) => Check::Disks.found(
            Error,
            format!("only {free} free"),
            "free space there (docs/how-to/free-disk-space.md)",
        ),
        Err(failure) => Check::Disks.failed(Unchecked, failure, READ_FOLDER),
    };
    finding.about(folder.display())
}

fn set_aside((folder, bytes): (&PathBuf, &ByteSize)) -> Finding {
    let message = format!("{bytes} of files that the fleet no longer knows");
    let remedy =
        "save what is needed, then delete the folder (docs/how-to/back-up-a-coordinator.md)";
    Check::Disks.found(Warning, message, remedy).about(folder.display())
}

fn agent(LocalAgent { name, address, admitted, .. }: &LocalAgent) -> Finding {
    let finding = match admitted {
        Ok(()) => Check::Agents.ok(format!("the fleet at {address} admits it")),
        // The folder may be left from an agent that is no longer meant to run.
        Err(failure) => Check::Agents.failed(
            Warning,
            failure,
            "check that it and its fleet run, and read its log; a revoked agent needs a new token",
        ),
    };
    finding.about(format!("{name} on this machine"))
}

fn bans(LocalAgent { name, banned_kernels, .. }: &LocalAgent) -> Finding {
    let message = format!(
        "banned kernels: {}; jobs use slower ones, or else go to other GPUs",
        banned_kernels.join(", ")
    );
    let remedy = "please report it with the file of `fleetune selftest --report FILE`";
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
