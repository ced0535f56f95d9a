//! Which GPU commands open, and what they say if the driver refuses.

use fleetune_stub_nvml::GpuAnswer;
use fleetune_test_support::stand_in_driver;
use fleetune_tests::lab::Lab;
use fleetune_tests::{command, fixture, unreachable_url};
use serde_json::Value;
use tempfile::TempDir;

use crate::PROGRAM;

/// Returns a folder with a model and a recipe of one step.
fn project() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    std::os::unix::fs::symlink(fixture("models/tiny-llama"), path("model")).unwrap();
    std::fs::write(path("rows.jsonl"), r#"{"text": "a b c d"}"#).unwrap();
    let recipe =
        "model_name_or_path: model\ndataset_name: rows.jsonl\nmax_length: 16\nmax_steps: 1";
    std::fs::write(path("recipe.yaml"), recipe).unwrap();
    folder
}

/// Returns whether a command succeeds, and its messages.
fn run(folder: &TempDir, line: &str, variables: &[(&str, &str)]) -> (bool, String) {
    let output = command(PROGRAM)
        .args(line.split(' '))
        .current_dir(folder.path())
        .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

#[test]
#[ignore = "needs a C++ compiler"]
fn every_command_names_the_remedy_for_a_broken_driver() {
    let folder = project();
    let agent = format!("agent --data-dir agent --join {}", unreachable_url());
    for (error, remedy) in [
        ("999", "modprobe -r nvidia_uvm"),
        ("803", "different versions, as after an upgrade; reboot"),
        ("804", "cuda-compat"),
        ("46", "--compute-mode=DEFAULT"),
    ] {
        let on_cpu = format!("train recipe.yaml --out {error} --output quiet");
        let declared = format!("{agent} --device cuda --vram 1GiB");
        for (line, succeeds) in [
            ("train recipe.yaml --out out --device cuda", false),
            ("serve model --device cuda --no-fleet --listen 127.0.0.1:0", false),
            // Only a context meets 46, and an agent asks NVML before it opens one.
            (if error == "46" { &declared } else { &agent }, false),
            (&on_cpu, true),
        ] {
            let (success, said) = run(&folder, line, &[("FLEETUNE_STAND_IN_OPEN_ERROR", error)]);
            assert!(success == succeeds && said.contains(remedy), "{line}: {said}");
            assert_eq!(said.contains("warning: the CPU computes"), succeeds, "{line}: {said}");
            assert!(!said.contains("a new process") && !said.contains("must list it"), "{said}");
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_number_in_cuda_visible_devices_is_one_card_for_all_commands() {
    let folder = project();
    let mut lab = Lab::new(PROGRAM);
    let gpus = [GpuAnswer::rtx_3080(), GpuAnswer::rtx_3090()];
    let names = format!("{},{}", gpus[0].name, gpus[1].name);
    let slow = gpus[0].name.clone();
    let total = gpus[0].total;
    let known = gpus.into_iter().enumerate().map(|(index, gpu)| GpuAnswer {
        uuid: format!("GPU-00000000-0000-0000-0000-00000000000{index}"),
        ..gpu
    });
    let machine = lab.variables("desk", known.collect());
    let mut variables: Vec<_> = machine.iter().map(|(key, value)| (*key, value.as_str())).collect();
    // CUDA's second GPU is the first of NVML.
    variables.extend([("FLEETUNE_STAND_IN_GPUS", &names[..]), ("CUDA_VISIBLE_DEVICES", "1")]);

    lab.fleet.start_agent_with("desk", &["--device", "cuda"], &variables);
    lab.fleet.agent_when("desk", "to join", |agent| agent.connected);
    assert_eq!(lab.fleet.json(&["agents"]).unwrap()[0]["offer"]["gpu"]["name"], slow);

    let (success, said) = run(&folder, "train recipe.yaml --out out --device cuda", &variables);
    assert!(success && said.contains(&format!("computing on {slow}")), "{said}");

    let (success, said) = run(&folder, "selftest --quick --report gpu.json --only trl", &variables);
    assert!(!success && said.contains("needs --python"), "{said}");
    let report = std::fs::read(folder.path().join("gpu.json")).unwrap();
    let report: Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(report["gpu"]["name"], slow);
    assert_eq!(report["nvml"]["idle"]["memory_bytes"]["total"], total);

    // An agent of version 0.4.0 has lent the second GPU of NVML.
    let old = lab.fleet.folder().join("old");
    std::fs::create_dir(&old).unwrap();
    let roster = r#"{"name": "old", "address": "", "agents": []}"#;
    std::fs::write(old.join("roster.json"), roster).unwrap();
    lab.fleet.start_agent_with("old", &["--device", "cuda"], &variables);
    let agents = lab.fleet.json(&["agents"]).unwrap();
    assert_eq!(agents[1]["offer"]["gpu"]["name"], GpuAnswer::rtx_3090().name);
    let log = std::fs::read_to_string(old.with_extension("log")).unwrap();
    assert!(log.contains("keeps GPU 1 of `nvidia-smi`"), "{log}");
    variables.push(("XDG_DATA_HOME", folder.path().to_str().unwrap()));
    let (_, said) = run(&folder, &format!("doctor --data-dir {}", old.display()), &variables);
    assert!(said.contains("trying GPU 1 (NVIDIA GeForce RTX 3090"), "{said}");
}
