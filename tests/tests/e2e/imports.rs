//! Configs of Axolotl, LLaMA-Factory and TRL give the same losses here as in the tools themselves.
//! `fixtures/imports/README.md` says how the tools ran.

use std::fs;
use std::process::Output;

use fleetune_tests::{command, fixture};
use serde_json::{Value, json};

use crate::PROGRAM;

/// Largest difference of a loss at any step.
const TOLERANCE: f64 = 1e-5;

struct Run {
    config: &'static str,
    /// Recipe keys that differ from the config, because the tool ran with other values. `null`
    /// removes a key.
    changes: Value,
}

fn runs() -> Vec<Run> {
    let rows = json!({
        "dataset_name": "runs/CONFIG/rows.jsonl",
        "dataset_format": "tokenized",
        "test_split_size": null,
    });
    vec![
        Run { config: "axolotl-dpo", changes: json!({"optim": "adamw_torch"}) },
        Run { config: "axolotl-full-text", changes: rows },
        Run { config: "axolotl-support", changes: json!({}) },
        Run { config: "llamafactory-full", changes: json!({}) },
        Run { config: "llamafactory-pairs", changes: json!({}) },
        Run { config: "llamafactory-sft", changes: json!({}) },
        Run { config: "trl-dpo", changes: json!({}) },
        Run { config: "trl-kto", changes: json!({}) },
        Run { config: "trl-sft", changes: json!({}) },
    ]
}

fn run(args: &[&str]) -> Output {
    let mut command = command(PROGRAM);
    command.env("HF_HUB_OFFLINE", "1").args(args).output().expect("the program runs")
}

fn fleetune(args: &[&str]) {
    let output = run(args);
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "slow"]
fn imported_configs_train_as_in_their_own_tool() {
    let folder = tempfile::tempdir().expect("a folder");
    let configs = fixture("imports");
    for Run { config, changes } in runs() {
        let at = |name: &str| folder.path().join(format!("{config}{name}")).display().to_string();
        let path = configs.join(format!("{config}.yaml")).display().to_string();
        fleetune(&["import", &path, "--out", &at(".yaml")]);
        let text = fs::read_to_string(at(".yaml")).expect("a recipe");
        // Each line of an imported recipe is a key and its value as JSON.
        let pairs = text.lines().filter_map(|line| line.split_once(": "));
        let mut recipe: serde_json::Map<String, Value> = pairs
            .map(|(key, value)| (key.to_owned(), serde_json::from_str(value).expect("JSON")))
            .collect();
        let init = configs.join("runs").join(config);
        if init.join("adapter_config.json").exists() {
            recipe.insert("init_adapter".into(), json!(init));
        }
        recipe.insert("train_sampling_strategy".into(), "sequential".into());
        recipe.extend(changes.as_object().expect("keys").clone());
        recipe.retain(|_, value| !value.is_null());
        for key in ["model_name_or_path", "dataset_name"] {
            let path = recipe[key].as_str().expect("a path").replace("CONFIG", config);
            recipe.insert(key.into(), json!(configs.join(path)));
        }
        fs::write(at(".json"), json!(recipe).to_string()).expect("a recipe");
        fleetune(&["train", &at(".json"), "--out", &at("-out"), "--device", "cpu"]);

        let log = fs::read_to_string(folder.path().join(format!("{config}-out/metrics.jsonl")));
        let loss = |line: &str| -> f64 {
            let metrics: Value = serde_json::from_str(line).expect("JSON");
            metrics["loss"].as_f64().expect("a loss")
        };
        let found: Vec<f64> = log.expect("metrics").lines().map(loss).collect();
        let expected = fs::read(init.join("losses.json")).expect("losses of the tool");
        let expected: Vec<f64> = serde_json::from_slice(&expected).expect("JSON");
        assert_eq!(found.len(), expected.len(), "{config}");
        let differences = found.iter().zip(&expected).map(|(a, b)| (a - b).abs());
        let largest = differences.fold(0.0, f64::max);
        eprintln!("{config}: largest difference {largest:.1e}");
        assert!(largest < TOLERANCE, "{config}: {found:?}, expected {expected:?}");
    }
}

#[test]
#[ignore = "slow"]
fn configs_of_torchtune_train_as_they_are() {
    for (name, steps) in [("lora", 4..5), ("qlora", 3..4), ("dpo", 2..3), ("full", 2..9)] {
        let out = tempfile::tempdir().expect("a folder");
        let config = fixture("imports").join(format!("torchtune-{name}.yaml"));
        let (config, folder) = (config.display().to_string(), out.path().display().to_string());
        fleetune(&["train", &config, "--out", &folder, "--device", "cpu"]);
        let log = fs::read_to_string(out.path().join("metrics.jsonl")).expect("metrics");
        assert!(steps.contains(&log.lines().count()), "{name}: {log}");
    }
}

#[test]
fn a_config_for_grpo_trains_with_its_rewards_after_the_import() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = |name: &str| folder.path().join(name).display().to_string();
    let configs = fixture("imports").canonicalize().expect("fixtures");
    let config = configs.join("trl-grpo.yaml").display().to_string();
    fleetune(&["import", &config, "--out", &at("python.yaml")]);
    let recipe = fs::read_to_string(at("python.yaml")).expect("a recipe");
    let function = configs.join("local_rewards.py:is_short");
    let command = format!(",{}", json!({"python": function, "weight": 2}));
    assert!(recipe.contains(&command), "{recipe}");

    fs::write(at("builtins.yaml"), recipe.replace(&command, "")).expect("a recipe");
    fleetune(&["train", &at("builtins.yaml"), "--out", &at("out"), "--device", "cpu"]);
    let log = fs::read_to_string(at("out/metrics.jsonl")).expect("metrics");
    assert_eq!(log.lines().count(), 2);
    for name in ["accuracy_reward", "think_format_reward", "soft_overlong_punishment_reward"] {
        assert!(log.contains(&format!("\"rewards/{name}/mean\"")), "{name}: {log}");
    }

    let axolotl = configs.join("axolotl-grpo.yaml").display().to_string();
    let output = run(&["import", &axolotl, "--task", "rloo"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("--task is for configs of TRL"));
}

#[test]
fn no_recipe_is_written_that_would_not_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = |name: &str| folder.path().join(name).display().to_string();
    fs::create_dir(at("experts")).expect("a folder");
    fs::write(at("experts/config.json"), r#"{"model_type": "glm4_moe_lite"}"#).expect("a model");
    let model = fixture("imports/model").display().to_string();
    let write = |model: &str, keys: &str| {
        let data = "datasets: [{path: rows.jsonl, type: chat_template}]";
        let text = format!("base_model: {model}\nadapter: lora\n{data}\n{keys}");
        fs::write(at("config.yaml"), text).expect("a config");
    };
    let import =
        || run(&["import", &at("config.yaml"), "--out", &at("r.yaml"), "--allow-differences"]);
    for (model, keys, cause) in [
        ("experts", "", "glm4_moe_lite"),
        (&model, "lora_r: 0", "`r` is 0"),
        (&model, "lora_target_modules: [in_proj]", "in_proj"),
        (&model, "lora_r: [", "not readable as YAML"),
    ] {
        write(model, keys);
        let train = run(&["train", &at("config.yaml"), "--out", &at("out"), "--device", "cpu"]);
        for output in [import(), train] {
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && said.contains(cause), "{keys}: {said}");
        }
        assert!(!folder.path().join("r.yaml").exists());
    }
    write("elsewhere", "");
    let output = import();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("cannot check whether the model"), "{said}");
}
