//! Lists in `--set` start a search, and add values to a stored one.

use std::fs;

use fleetune_tests::{command, demo_asset};
use serde_json::{Value, json};

use super::commands::Lab;
use crate::PROGRAM;

/// Returns the values of `key` in the trials of a sweep.
fn values(sweep: &Value, key: &str) -> Value {
    sweep["trials"].as_array().unwrap().iter().map(|it| it["values"][key].clone()).collect()
}

/// Runs a command in the folder `other`, and returns its JSON.
fn in_other_folder(lab: &Lab, line: &str) -> Value {
    let output = command(PROGRAM)
        .args(line.split(' '))
        .args(["--json", "--coordinator", &lab.0.url()])
        .env("XDG_CACHE_HOME", lab.0.folder().join("other/cache"))
        .current_dir(lab.0.folder().join("other"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_sweep_gains_values_without_its_recipe_and_files() {
    let lab = Lab::new();
    let rows = fs::read_to_string(demo_asset("data.jsonl")).unwrap();
    let first = |count| Vec::from_iter(rows.lines().take(count)).join("\n");
    fs::create_dir(lab.0.folder().join("other")).unwrap();
    lab.write("rows.jsonl", &first(12));
    lab.write("other/few.jsonl", &first(5));
    lab.recipe("s", &json!({"eval_dataset": demo_asset("held_out.jsonl")}));
    let sweep = lab.json(
        "sweep s.yaml --set lr=[1e-3] --set sweep.parameters.dataset_name=[rows.jsonl] \
         --set max_steps=1 --set sweep.max_trials=1 --priority 3 --wait",
    );
    assert_eq!(values(&sweep, "learning_rate"), json!(["0.001"]));
    for file in ["s.yaml", "rows.jsonl"] {
        fs::remove_file(lab.0.folder().join(file)).unwrap();
    }

    let sweep = in_other_folder(&lab, "sweep extend s --set lr=[1e-3,2e-3] --wait");
    assert_eq!(values(&sweep, "learning_rate"), json!(["0.001", "0.002"]));
    let added = lab.json("job show 2");
    assert_eq!((&added["steps"], &added["priority"]), (&json!(1), &json!(3)));

    let sweep = in_other_folder(&lab, "sweep extend s --set dataset_name=few.jsonl --wait");
    let names = json!(["rows.jsonl", "rows.jsonl", "few.jsonl", "few.jsonl"]);
    assert_eq!(values(&sweep, "dataset_name"), names);
    let rows_of = |job| lab.json(&format!("job show {job}"))["summary"]["rows"].clone();
    assert_eq!([2, 4].map(rows_of), [json!(12), json!(5)]);

    for (pair, part) in [
        ("lr=2e-3", "adds no trial"),
        ("r=8", "cannot get another `r`"),
        ("lr=-1", "`learning_rate`"),
        ("dataset_name=absent.jsonl", "absent.jsonl"),
    ] {
        lab.run(&format!("sweep extend s --set {pair}"), 1, part);
    }
    assert_eq!(lab.json("sweep show s")["trials_max"], 4);
}

#[test]
#[ignore = "slow"]
fn the_sweep_of_a_pipeline_takes_a_list_and_more_values() {
    let lab = Lab::new();
    lab.recipe("r", &json!({"max_steps": 1, "test_split_size": 2}));
    let grid = json!({"sweep": "r.yaml", "set": {"init_adapter": "job:sft", "lr": [1e-3]}});
    lab.write(
        "p.yaml",
        &json!({"stages": {"sft": {"recipe": "r.yaml"}, "grid": grid}}).to_string(),
    );
    lab.json("pipeline p.yaml --set grid:weight_decay=[0,0.1] --wait");
    lab.run("pipeline stop p", 0, "pipeline `p` has already ended, so nothing was stopped");

    lab.json("agent drain desk");
    lab.run("sweep extend p-grid --set lr=2e-3", 0, "gains 2 trials");
    let stop = lab.0.cli(&["pipeline", "stop", "p"]);
    let notes = String::from_utf8_lossy(&stop.stderr);
    assert!(
        notes.contains("`fleetune sweep stop p-grid`") && !notes.contains("again, "),
        "{notes}"
    );
    lab.json("agent drain desk --undo");
    let sweep = lab.json("sweep wait p-grid");
    assert_eq!(values(&sweep, "learning_rate"), json!(["0.001", "0.001", "0.002", "0.002"]));
    let inputs = |job| lab.json(&format!("job show {job}"))["inputs"].clone();
    assert_eq!(inputs(5), inputs(2));
}

#[test]
#[ignore = "slow"]
fn an_added_value_names_a_stage_and_a_stage_refuses_one_in_its_list() {
    let lab = Lab::new();
    lab.recipe("r", &json!({"max_steps": 1, "test_split_size": 2}));
    lab.json("submit r.yaml --name two --wait");
    let pipeline = |adapter: &str| {
        let grid = json!({"sweep": "r.yaml", "set": {"init_adapter": [adapter]}});
        json!({"stages": {"two": {"recipe": "r.yaml", "set": {"seed": 7}}, "grid": grid}})
            .to_string()
    };
    lab.write("p.yaml", &pipeline("job:two"));
    lab.run("pipeline p.yaml --dry-run", 1, "`job:two` cannot mean the stage");

    lab.write("p.yaml", &pipeline("job:1"));
    let stages = lab.json("pipeline p.yaml --wait")["stages"].clone();
    let of_stage = stages.as_array().unwrap().iter().find(|it| it["name"] == "two").unwrap();
    let sweep = lab.json("sweep extend p-grid --set init_adapter=job:two --wait");
    let expected = json!(["job:1", format!("job:{}", of_stage["job"])]);
    assert_eq!(values(&sweep, "init_adapter"), expected);
}
