//! Commands and pages name the same winner of a sweep with a stopped seed.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use fleetune_tests::{command_at_home, wait_for};
use serde_json::{Value, json};

use super::commands::Lab;
use super::ended;
use super::references::get;
use crate::PROGRAM;

/// Returns the first sweep that `top` records into a new `file`. `script` gives it a terminal.
fn sweep_in_top(lab: &Lab, file: &str) -> Value {
    let line = format!("exec '{PROGRAM}' top --coordinator {} --record {file}", lab.0.url());
    let mut command = command_at_home("script", lab.0.folder());
    command.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut top = command.spawn().expect("`script` of util-linux");
    let sweep = wait_for("a sweep in `top`", || {
        let text = fs::read_to_string(lab.0.folder().join(file)).ok()?;
        let mut records = text.lines().filter_map(|it| serde_json::from_str::<Value>(it).ok());
        records.find_map(|it| it.pointer("/update/fleet/sweeps/0").cloned())
    });
    let mut keys = top.stdin.take().unwrap();
    keys.write_all(b"q").unwrap();
    assert!(top.wait().unwrap().success());
    sweep
}

fn assert_winner(lab: &Lab, job: u64, rate: &str) {
    let shown = ended(&lab.0, "s");
    assert_eq!(shown["best"], job, "{shown:#}");
    assert_eq!(lab.json("compare sweep:s")["jobs"][0]["id"], job);
    assert_eq!(get(lab, "/api/sweeps/s")["sweep"]["best"], job);
    assert_eq!(lab.json(&format!("adapters pull sweep:s --out p{job}"))["job"], job);
    let top = sweep_in_top(lab, &format!("top{job}.jsonl"));
    assert_eq!(top["best_values"], json!({"learning_rate": rate}));
}

#[test]
#[ignore = "slow"]
fn all_commands_name_the_same_winner_before_and_after_a_seed_is_resumed() {
    let lab = Lab::new();
    lab.write("row.jsonl", &json!({"prompt": "Calm?", "completion": " Yes"}).to_string());
    // The second rate learns nothing, so it wins only while the first lacks a seed.
    let parameters = json!({"learning_rate": [3e-3, 1e-12], "seed": [1, 2]});
    let keys = json!({
        "dataset_name": "row.jsonl", "eval_dataset": "row.jsonl",
        "max_steps": 60, "eval_steps": 2, "save_steps": 2, "sweep_mean_over_seeds": true,
        "sweep": {"max_concurrent": 1, "parameters": parameters},
    });
    lab.recipe("s", &keys);
    lab.json("sweep s.yaml");
    // The trainer never thaws, so it cannot finish before it hears of the stop.
    let _frozen = lab.0.freeze(1, 5);
    lab.json("job stop 1");
    assert!(lab.0.kill_trainer());
    assert_winner(&lab, 3, "1e-12");
    lab.run("sweep show s", 0, "1 of 4 combinations stopped early");

    lab.json("job resume 1 --wait");
    assert_winner(&lab, 5, "0.003");
}
