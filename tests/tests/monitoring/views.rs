//! Lists, logs and metrics of jobs that end without a result.

use std::fs;

use fleetune_tests::{Sandbox, demo_asset};
use serde_json::{Value, json};

use super::{LIMIT, PROGRAM};

fn submit(sandbox: &Sandbox, keys: &str) -> u64 {
    let (model, data) = (demo_asset("model"), demo_asset("data.jsonl"));
    let text = format!(
        "model_name_or_path: {}\ndataset_name: {}\nmax_length: 64\ntest_split_size: 2\n\
         per_device_train_batch_size: 1\ngradient_accumulation_steps: 1\neval_steps: 2\n{keys}",
        model.display(),
        data.display()
    );
    let recipe = sandbox.folder().join("recipe.yaml");
    fs::write(&recipe, text).expect("a recipe");
    sandbox.submit(&recipe)
}

/// Returns the exit status and stdout of a command for people.
fn printed(sandbox: &Sandbox, line: &str) -> (Option<i32>, String) {
    let words: Vec<&str> = line.split(' ').chain(["--output", "table"]).collect();
    let output = sandbox.cli(&words);
    (output.status.code(), String::from_utf8(output.stdout).expect("text"))
}

#[test]
fn cancelled_and_failed_jobs_keep_their_steps() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("attic", "2GiB");
    submit(&sandbox, "max_steps: 100000");
    sandbox.wait_for("an evaluation and a pace", LIMIT, |it| {
        let job = it.json(&["job", "show", "1"])?;
        job["eval_loss"].as_f64().zip(job["expected_end_ms"].as_u64())
    });
    sandbox.json(&["job", "cancel", "1"]).expect("a cancelled job");
    submit(&sandbox, "max_steps: 50\nlearning_rate: 1e30\nwarmup_steps: 0");

    let (status, log) = printed(&sandbox, "job logs 2 --follow");
    assert!(status == Some(0) && log.contains("\nstep 1"), "{log}");
    assert!(log.lines().last().is_some_and(|it| it.starts_with("attempt 1 failed: ")), "{log}");
    assert_eq!(printed(&sandbox, "job logs 2 --exit-status").0, Some(1));

    sandbox.kill_coordinator();
    sandbox.start_coordinator();
    let listed = sandbox.wait_for("the list", LIMIT, |it| it.json(&["jobs"]));
    let shown = sandbox.json(&["job", "show", "2", "1", "--list"]).expect("one list");
    for key in ["steps", "loss", "eval_loss"] {
        assert!(listed[1][key].is_number() && listed[1][key] == shown[1][key], "{key}: {listed}");
    }
    assert!(listed[0]["steps"].is_number(), "{listed}");
    let (_, table) = printed(&sandbox, "jobs");
    assert!(table.contains("attic (CPU)") && table.contains("HELD-OUT"), "{table}");

    let records = sandbox.json(&["job", "metrics", "1", "2", "--format", "json"]).expect("a list");
    let records: &[Value] = records.as_array().expect("records");
    assert_eq!((&records[1]["job"], &records[1]["step"]), (&json!(1), &json!(2)));
    assert!(records[1]["eval_loss"].is_number() && records[records.len() - 1]["job"] == 2);
}
