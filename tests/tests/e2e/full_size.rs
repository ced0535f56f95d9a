//! Models of real widths through a coordinator and agents, on GPUs that allocate but do not compute.
//! `benches/full_size.rs` does the same with up to 13B parameters.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use fleetune_stub_nvml::GpuAnswer;
use fleetune_tests::Process;
use fleetune_tests::lab::{Lab, QWEN2_5_0_5B, SMOLLM2_135M, Shape, peak_and_reserved, qlora};
use serde_json::{Value, json};

use crate::PROGRAM;

/// Has more than the 32 MiB from which an agent caches the quantised base.
const TWO_LAYERS: Shape = SMOLLM2_135M.with_layers("two-layers", 2);
/// Has enough activations for a reservation to depend mostly on the length of rows.
pub(crate) const EIGHT_LAYERS: Shape = SMOLLM2_135M.with_layers("eight-layers", 8);
/// Has more than the 128 MiB from which an agent uses the coordinator's file.
const LARGE: Shape = QWEN2_5_0_5B.with_layers("large", 9);

fn lab() -> Lab {
    let mut lab = Lab::new(PROGRAM);
    lab.add_gpu("desk", GpuAnswer::rtx_3080());
    lab
}

fn log_of(lab: &Lab, job: &Value) -> String {
    String::from_utf8(lab.fleet.cli(&["job", "logs", &job["id"].to_string()]).stdout).unwrap()
}

/// Returns the blobs of more than 32 MiB in a data folder.
fn large_blobs(folder: &Path) -> Vec<PathBuf> {
    let list = |folder: PathBuf| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let files = list(folder.join("blobs")).flat_map(list);
    files.filter(|file| file.metadata().unwrap().len() > 32 << 20).collect()
}

#[test]
#[ignore = "needs a C++ compiler"]
fn calibration_learns_the_need_and_not_the_reservation() {
    let lab = lab();
    let keys = |rows: u64| json!({"per_device_train_batch_size": rows, "gradient_checkpointing": false, "max_steps": 1});
    let full = lab.recipe("full", EIGHT_LAYERS, 256, &keys(32));
    let mut short = keys(4);
    short["max_length"] = 2048.into();
    let short = lab.recipe("short", EIGHT_LAYERS, 256, &short);
    let [before, _, after] =
        [&full, &short, &full].map(|recipe| peak_and_reserved(&lab.run(recipe))[1]);
    assert!(after < before + before / 5, "{after} after {before}");

    let equal = lab.recipe("equal", EIGHT_LAYERS, 512, &keys(8));
    for _ in 0..9 {
        let job = lab.run(&equal);
        assert_eq!(job["recipe"]["dtype"], "bfloat16");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_pipeline_evaluates_on_the_gpu_with_the_quantisation_of_its_training() {
    let lab = lab();
    let [sft, dpo, merge, eval] = lab.run_pipeline(TWO_LAYERS).try_into().unwrap();
    assert!(!log_of(&lab, &sft).contains("the quantised base is in the cache"));
    assert!(log_of(&lab, &dpo).contains("the quantised base is in the cache"));
    assert_eq!(peak_and_reserved(&merge)[1], 0);
    assert_eq!(eval["summary"]["device"], "stand-in on the CPU");
    assert_eq!(eval["estimate"]["weights"], sft["estimate"]["weights"]);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_agent_uses_the_file_of_a_coordinator_on_its_disk() {
    let lab = lab();
    let _ = lab.run(&lab.recipe("lora", LARGE, 64, &json!({})));
    assert_eq!(large_blobs(&lab.fleet.folder().join("desk")), [] as [PathBuf; 0]);
    let [stored] = large_blobs(&lab.fleet.folder().join("coordinator")).try_into().unwrap();
    assert_eq!(stored.metadata().unwrap().mode() & 0o222, 0);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_damaged_quantised_base_is_computed_again() {
    let lab = lab();
    let recipe = lab.recipe("qlora", TWO_LAYERS, 64, &qlora(&json!({})));
    let _ = lab.run(&recipe);
    let blobs = large_blobs(&lab.fleet.folder().join("desk"));
    let base = blobs.iter().min_by_key(|blob| blob.metadata().unwrap().len()).unwrap();
    let intact = fs::read(base).unwrap();
    fs::set_permissions(base, fs::Permissions::from_mode(0o600)).unwrap();
    fs::File::options().write(true).open(base).unwrap().write_all_at(b"x", 40 << 20).unwrap();
    assert!(!log_of(&lab, &lab.run(&recipe)).contains("is in the cache"));
    assert!(fs::read(base).unwrap() == intact);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_workstation_has_an_agent_for_each_visible_gpu() {
    let lab = Lab::new(PROGRAM);
    let gpu = |index: u32, compute| GpuAnswer {
        name: format!("model {index}"),
        uuid: format!("GPU-00000000-0000-0000-0000-00000000000{index}"),
        compute,
        ..GpuAnswer::rtx_3080()
    };
    let mut variables = lab.variables("box", vec![gpu(0, (8, 6)), gpu(1, (7, 0)), gpu(2, (8, 6))]);
    variables.push(("FLEETUNE_STAND_IN_GPUS", "model 0,model 1,model 2".into()));
    variables.extend([
        ("CUDA_VISIBLE_DEVICES", "1,2".into()),
        ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".into()),
    ]);
    let variables: Vec<_> = variables.iter().map(|(key, value)| (*key, value.as_str())).collect();
    let (url, folder) = (lab.fleet.url(), lab.fleet.folder().join("box"));
    let args = [
        "agent",
        "--join",
        &url,
        "--name",
        "box",
        "--gpu",
        "all",
        "--data-dir",
        folder.to_str().unwrap(),
    ];
    let _agents =
        Process::start_with(PROGRAM.as_ref(), &args, &variables, folder.with_extension("log"));
    let names = |agents: Value| {
        agents.as_array().unwrap().iter().map(|it| it["name"].clone()).collect::<Vec<_>>()
    };
    for name in ["box-1", "box-2"] {
        lab.fleet.agent_when(name, "to join", |agent| agent.connected);
    }
    assert_eq!(names(lab.fleet.json(&["agents"]).unwrap()), ["box-1", "box-2"]);

    // The GPU with tensor cores gets the first job. The other finds the base in the common cache.
    let recipe = lab.recipe("qlora", TWO_LAYERS, 64, &qlora(&json!({})));
    assert_eq!(lab.run(&recipe)["attempts"][0]["agent"], "box-2");
    assert_eq!(names(lab.fleet.json(&["agent", "pause", "box"]).unwrap()), ["box-1", "box-2"]);
    assert_eq!(names(lab.fleet.json(&["agent", "resume", "box-1"]).unwrap()), ["box-1"]);
    let second = lab.run(&recipe);
    assert_eq!(second["attempts"][0]["agent"], "box-1");
    assert!(log_of(&lab, &second).contains("the quantised base is in the cache"));
}
