//! A recipe from `init`, changed with `--set`, and jobs that are cloned and retried without files.

use std::fs::{self, File};

use fleetune_tests::{Sandbox, command};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;

const ROWS: &str = "question,answer\nWho?,Me.\nWhere?,Here.\nWhen?,Now.\n";

fn run(fleet: &Sandbox, line: &str) -> Value {
    let output = fleet.cli(&line.split(' ').chain(["--output", "json"]).collect::<Vec<_>>());
    let value: Value = serde_json::from_slice(&output.stdout).expect(line);
    assert_eq!(output.status.success(), value.get("error").is_none(), "{line}: {value}");
    value
}

fn refusal(fleet: &Sandbox, line: &str) -> String {
    run(fleet, line)["error"]["message"].as_str().expect(line).to_owned()
}

fn data_names(job: &Value) -> Vec<&str> {
    let data = job["inputs"].as_array().unwrap().iter().filter(|input| input["role"] == "data");
    data.map(|input| input["name"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn a_new_recipe_trains_and_its_job_is_cloned_and_retried_without_files() {
    let mut fleet = Sandbox::new(PROGRAM);
    fleet.start_agent("one", "2GiB");
    let (model, rows) = (small_model(), fleet.folder().join("a: #1.csv"));
    fs::write(&rows, ROWS).unwrap();
    let init = ["init", model.to_str().unwrap(), "a: #1.csv"];
    let written = fleet.json(&init).unwrap();
    assert!(written["summary"].as_str().unwrap().contains("the fleet's"), "{written}");
    assert!(fleet.json(&init).is_none(), "the recipe exists");

    let first = command(PROGRAM)
        .args(["submit", "-", "--set", "max_steps=2", "--wait", "--coordinator", &fleet.url()])
        .current_dir(fleet.folder())
        .stdin(File::open(fleet.folder().join("recipe.yaml")).unwrap())
        .output()
        .unwrap();
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
    let unmet = refusal(&fleet, "submit recipe.yaml --gpu A100 --dry-run");
    assert_eq!(unmet, refusal(&fleet, "submit recipe.yaml --gpu A100"));

    fs::remove_file(&rows).unwrap();
    fs::write(fleet.folder().join("other.csv"), "question,answer\nWhy?,So.\n").unwrap();
    let clone = run(&fleet, "job clone 1 --set r=4 --set eval_dataset=other.csv --wait");
    assert_eq!((&clone["id"], &clone["phase"]), (&json!(2), &json!("succeeded")));
    assert_eq!(
        clone["sweep_keys"],
        json!({"max_steps": "2", "r": "4", "eval_dataset": "other.csv"})
    );
    assert_eq!(data_names(&clone), ["a: #1.csv", "eval/0/other.csv"]);
    let recipe = &run(&fleet, "job clone 2 --print")["recipe"];
    assert_eq!((&recipe["r"], recipe.get("test_split_size")), (&json!(4), None));

    run(&fleet, "agent drain one");
    for line in [
        "job clone 2 --set eval_dataset=null",
        "merge 2 --fleet",
        "job cancel 3-4",
        "agent drain one --undo",
    ] {
        assert!(run(&fleet, line).get("error").is_none(), "{line}");
    }
    assert!(refusal(&fleet, "job retry 1-4 --failed").starts_with("no selected job"));
    let retried = run(&fleet, "job retry 1-4");
    assert_eq!([&retried[0]["retry_of"], &retried[1]["retry_of"]], [3, 4]);
    let (trained, merged) = (fleet.wait_job(5), fleet.wait_job(6));
    assert_eq!(
        [&trained["phase"], &merged["phase"], &merged["kind"]],
        ["succeeded", "succeeded", "merge"]
    );
    assert_eq!(data_names(&trained), ["a: #1.csv"]);
}
