//! A machine that runs short of memory beside a job that locks some.

use std::fs;
use std::path::PathBuf;

use fleetune_shared::AttemptEnd;
use fleetune_stub_nvml::GpuAnswer;
use fleetune_tests::lab::{LLAMA_3_2_1B, Lab};
use fleetune_tests::wait_for;
use serde_json::json;

use super::stand_in;
use crate::PROGRAM;

/// Returns an agent with these `variables`, and a recipe that locks memory. The agent finds none available while
/// the first of the two paths is renamed to the second.
fn desk(variables: &[(&str, &str)]) -> (Lab, PathBuf, [PathBuf; 2]) {
    let mut lab = Lab::new(PROGRAM);
    let library = stand_in("scarce_memory", lab.fleet.folder());
    let [scarce, meminfo] = ["scarce", "meminfo"].map(|name| lab.fleet.folder().join(name));
    let real = fs::read_to_string("/proc/meminfo").unwrap();
    let total = real.lines().find(|line| line.starts_with("MemTotal:")).unwrap();
    fs::write(&scarce, format!("{total}\nMemAvailable: 1024 kB\n")).unwrap();
    let preloaded = [("LD_PRELOAD", &*library), ("MEMINFO", meminfo.to_str().unwrap())];
    lab.add_gpu_with("desk", GpuAnswer::rtx_3080(), &[&preloaded, variables].concat());
    let keys =
        json!({"optim": "paged_adamw_32bit", "dtype": "bfloat16", "max_steps": 1_000_000, "r": 1});
    let recipe = lab.recipe("sft", LLAMA_3_2_1B, 16, &keys);
    (lab, recipe, [scarce, meminfo])
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_job_waits_while_other_programs_use_the_memory_of_a_whole_machine() {
    let (lab, recipe, [scarce, meminfo]) = desk(&[("WHOLE_MACHINE", "1")]);
    fs::rename(&scarce, &meminfo).unwrap();
    wait_for("the programs", || {
        let now = &lab.fleet.json(&["agent", "show", "desk"])?["now"];
        let programs = now["host_link"]["programs_bytes"].as_u64()?;
        (now["offer"]["host_memory_bytes"].as_u64()? < programs + (1 << 30)).then_some(())
    });
    let id = lab.fleet.submit(&recipe);
    let why = lab.fleet.json(&["job", "explain", &id.to_string()]).unwrap()["summary"].to_string();
    assert!(why.contains("of host memory, and other programs use"), "{why}");
    fs::rename(&meminfo, &scarce).unwrap();
    let job = lab.fleet.job_when(id, "to take a step", |job| job.latest.is_some());
    assert_eq!(job.attempts, []);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_lack_is_a_machine_fault_at_the_start_and_later_the_job_leaves_with_a_checkpoint() {
    // Placement does not count the programs beside a limit.
    let (lab, recipe, [scarce, meminfo]) = desk(&[("FLEETUNE_HOST_MEMORY", "4GiB")]);
    fs::rename(&scarce, &meminfo).unwrap();
    let id = lab.fleet.submit(&recipe);
    let job = lab.fleet.job_when(id, "to fail once", |job| !job.attempts.is_empty());
    fs::rename(&meminfo, &scarce).unwrap();
    assert_eq!(job.attempts[0].end, AttemptEnd::Failed, "{job:#?}");
    let shown = lab.fleet.show(id).to_string();
    assert!(shown.contains("of host memory was available before the job's first step"), "{shown}");

    // The GPU is not withdrawn, so the job returns after its back-off.
    let running = lab.fleet.job_when(id, "to take a step", |job| job.latest.is_some());
    assert_eq!(running.checkpoint_step, None);
    fs::rename(&scarce, &meminfo).unwrap();
    let ended = running.attempts.len();
    let job = lab.fleet.job_when(id, "to leave", |job| job.attempts.len() > ended);
    assert_eq!(job.attempts[ended].end, AttemptEnd::Released, "{job:#?}");
    assert!(job.checkpoint_step >= running.latest.map(|it| it.step), "{job:#?}");
    lab.fleet.agent_when("desk", "to give way", |agent| {
        let reason = agent.offer.availability.reason(0);
        reason.is_some_and(|it| it.contains("programs that need the host memory of jobs"))
    });
}
