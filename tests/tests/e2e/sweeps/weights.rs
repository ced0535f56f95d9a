//! Weights of jobs without a result, and adapters that find their base.

use std::fs;
use std::path::Path;

use fleetune_tests::{Process, demo_asset, fixture, wait_for};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;
use crate::sweeps::commands::Lab;
use crate::sweeps::served::ask;

const ADAPTER: &str = "adapter_model.safetensors";

fn read(lab: &Lab, path: &str) -> Vec<u8> {
    fs::read(lab.0.folder().join(path)).unwrap()
}

fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// Returns the loss that `eval` measures with these options.
fn loss(lab: &Lab, options: &str) -> Value {
    let rows = demo_asset("held_out.jsonl");
    let found = lab.json(&format!("eval {options} --limit 1 --data {}", rows.display()));
    assert!(found[0]["loss"].is_number(), "{found}");
    found[0]["loss"].clone()
}

#[test]
#[ignore = "slow"]
fn a_running_job_gives_its_latest_and_its_best_weights() {
    let lab = Lab::new();
    // A high loss counts as better, so the first evaluation stays the best.
    let mut keys = json!({
        "max_steps": 100_000, "save_steps": 2, "eval_steps": 2, "test_split_size": 1,
        "per_device_train_batch_size": 1, "lr_scheduler_type": "constant", "learning_rate": 1e-3,
        "greater_is_better": true, "metric_for_best_model": "eval_loss",
    });
    lab.json("agent pause desk");
    lab.recipe("long", &keys);
    lab.json("submit long.yaml");
    lab.run("adapters pull 1 --out latest", 1, "has no result and no checkpoint");
    lab.json("agent resume desk");
    lab.0.job_when(1, "to save step 6", |job| job.checkpoint_step >= Some(6));
    let trainer = lab.0.freeze(1, 7);
    let pulled = lab.json("adapters pull 1 --out latest");
    assert!(pulled["step"].as_u64() >= Some(6), "{pulled}");
    assert_eq!(pulled["checkpoint"], "latest");

    lab.run("adapters pull 1@best --out best", 0, "the best weights of its checkpoint");
    let report: Value = serde_json::from_slice(&read(&lab, "best/report.json")).unwrap();
    assert_eq!(report["steps"], report["best"]["step"]);
    let best = loss(&lab, "job:1@best");
    lab.json("job cancel 1");
    trainer.thaw();
    lab.run("adapters pull 1@best --out best", 0, "job 1 long (cancelled): the best weights");

    keys["max_steps"] = report["steps"].clone();
    lab.recipe("short", &keys);
    lab.json("submit short.yaml --wait");
    lab.run("adapters pull 2 --out latest", 0, "holds another result (job 1, step");
    assert!(read(&lab, &format!("best/{ADAPTER}")) == read(&lab, &format!("latest/{ADAPTER}")));
    assert_eq!(best, loss(&lab, "job:2"));
    lab.run("generate job:1@worst Hi", 2, "expected @best or @latest");
}

#[test]
#[ignore = "slow"]
fn an_adapter_finds_its_base_and_refuses_another() {
    let lab = Lab::new();
    let folder = lab.0.folder();
    copy_folder(&small_model(), &folder.join("mine"));
    let sweep = json!({"max_trials": 1, "parameters": {"r": [2, 4]}});
    let keys = json!({"model_name_or_path": "mine", "test_split_size": 1, "learning_rate": 0.01, "sweep": sweep});
    lab.recipe("s", &keys);
    lab.json("sweep s.yaml --wait");
    assert_eq!(lab.json("adapters pull s --out pulled")["job"], 1);
    let expected = loss(&lab, "job:1 --base mine");
    assert_ne!(expected, loss(&lab, "mine"));
    lab.json("export pulled --out adapter.gguf");
    lab.run("generate job:1 --base pulled Hi", 2, "`pulled` is an adapter");

    // Another model takes the name, so only the job leads to the base.
    fs::remove_dir_all(folder.join("mine")).unwrap();
    copy_folder(&fixture("models/tiny-llama"), &folder.join("mine"));
    assert_eq!(loss(&lab, "pulled"), expected);
    lab.json("merge job:1 --out merged");
    lab.run("generate pulled --base merged Hi", 1, "would apply it twice");
    lab.json("generate pulled --base merged --allow-other-base --max-new-tokens 1 Hi");
    let rows = demo_asset("data.jsonl");
    let more =
        json!({"init_adapter": "job:1", "dataset_name": rows, "max_steps": 1, "max_length": 64});
    lab.write("more.yaml", &more.to_string());
    lab.json("submit more.yaml --wait");
    let base = |job| lab.json(&format!("job show {job}"))["lineage"]["base"].clone();
    assert!(base(1).is_array() && base(1) == base(2));

    let cache = folder.join("cache").display().to_string();
    let variables = [("FLEETUNE_COORDINATOR", &*lab.0.url()), ("XDG_CACHE_HOME", &cache)];
    let arguments = ["--output", "json", "serve", "job:1", "--listen", "127.0.0.1:0"];
    let server =
        Process::start_with(Path::new(PROGRAM), &arguments, &variables, folder.join("serve.log"));
    let ready: Value = wait_for("the server", || {
        server.output().lines().find_map(|line| serde_json::from_str(line).ok())
    });
    let ask = |model| ask(ready["address"].as_str().unwrap(), model);
    let (own, bare) = (ask("job:1"), ask("base"));
    assert!(own == ask("sweep:s") && bare.0 == 200 && own != bare, "{own:?} {bare:?}");

    fs::remove_file(folder.join("pulled/.fleetune.json")).unwrap();
    lab.run("generate pulled Hi", 1, "trained on another base");
}
