//! Agents that end by themselves.

use std::fs;
use std::path::Path;

use fleetune_tests::{Process, Sandbox, demo_asset};

use crate::PROGRAM;
use crate::small_model::small_model;

#[test]
#[ignore = "slow"]
fn a_temporary_agent_ends_when_it_is_drained_or_idle_and_leaves_nothing_to_the_next() {
    let fleet = Sandbox::new(PROGRAM);
    let allocate = |folder: &str, idle: &str| {
        let (url, data) = (fleet.url(), fleet.folder().join(folder).display().to_string());
        let place = ["agent", "--join", &url, "--name", "pod", "--data-dir", &data];
        let options = ["--device", "cpu", "--vram", "2GiB", "--exit-after-idle", idle];
        let args = [&place[..], &options[..]].concat();
        let log = fleet.folder().join(format!("{folder}.log"));
        Process::start_with(Path::new(PROGRAM), &args, &[("SLURM_MEM_PER_NODE", "2048")], log)
    };
    let mut drained = allocate("first", "never");
    fleet.agent_when("pod", "to join", |agent| agent.connected);
    assert_eq!(fleet.json(&["agents"]).unwrap()[0]["offer"]["host_memory_bytes"], 2_u64 << 30);
    assert!(fleet.cli(&["agent", "drain", "pod"]).status.success());
    assert!(drained.wait().success());

    let recipe = fleet.folder().join("short.yaml");
    let text = format!(
        "model_name_or_path: {}\ndataset_name: {}\nr: 4\nmax_steps: 1\nmax_length: 64\n",
        small_model().display(),
        demo_asset("data.jsonl").display()
    );
    fs::write(&recipe, text).unwrap();
    let job = fleet.submit(&recipe);
    // Its folder has another key.
    let mut idle = allocate("second", "3s");
    let ended = fleet.wait_job(job);
    assert!(ended["phase"] == "succeeded" && ended["attempt"] == 1, "{ended}");
    assert!(idle.wait().success());
    assert!(idle.output().contains("no work for the time of --exit-after-idle"));
}
