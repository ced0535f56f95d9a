//! Lists, logs and metrics of jobs that end without a result.

use std::fs;

use fleetune_shared::view::JobFilter;
use fleetune_tests::{Sandbox, demo_asset, wait_until};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;

fn submit(sandbox: &Sandbox, keys: &str) -> u64 {
    let (model, data) = (small_model(), demo_asset("data.jsonl"));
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
#[ignore = "slow"]
fn a_log_tells_a_failure_and_a_cancelled_job_keeps_its_steps() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let options = ["--vram", "2GiB", "--allow-reward-command", "/bin/false"];
    sandbox.start_agent_with("attic", &options, &[]);
    submit(&sandbox, "max_steps: 100000");
    wait_until("an evaluation and a pace", || {
        let job = &sandbox.ask(async |client| client.jobs(JobFilter::default()).await).jobs[0];
        job.eval_loss.is_some() && job.expected_end_ms.is_some()
    });
    let job = sandbox.show(1);
    assert!(job["eval_loss"].is_f64() && job["expected_end_ms"].is_u64(), "{job:#}");
    sandbox.json(&["job", "cancel", "1"]).expect("a cancelled job");
    let (_, log) = printed(&sandbox, "job logs 1");
    let (loaded, evaluated) = (log.find("input files in place"), log.find("eval_loss"));
    assert!(loaded.is_some() && loaded < evaluated && log.contains("\nstep 2/100000"), "{log}");

    fs::write(sandbox.folder().join("prompts.jsonl"), "{\"prompt\": \"a\"}\n".repeat(2))
        .expect("prompts");
    let recipe = json!({
        "task": "grpo", "model_name_or_path": small_model(), "dataset_name": "prompts.jsonl",
        "max_steps": 2, "max_length": 64, "max_completion_length": 4, "num_generations": 2,
        "per_device_train_batch_size": 2, "rewards": [{"command": ["/bin/false"]}],
    });
    let path = sandbox.folder().join("rewards.json");
    fs::write(&path, recipe.to_string()).expect("a recipe");
    assert_eq!(sandbox.submit(&path), 2);
    let (status, log) = printed(&sandbox, "job logs 2 --follow");
    assert!(status == Some(0) && log.contains("\nattempt 1 failed: reward "), "{log}");
    assert_eq!(printed(&sandbox, "job logs 2 --exit-status").0, Some(1));

    sandbox.kill_coordinator();
    sandbox.start_coordinator();
    let listed = sandbox.json(&["jobs"]).expect("the list");
    let shown = sandbox.json(&["job", "show", "2", "1", "--list"]).expect("one list");
    for key in ["steps", "loss", "eval_loss"] {
        assert!(listed[1][key].is_number() && listed[1][key] == shown[1][key], "{key}: {listed}");
    }
    let (_, table) = printed(&sandbox, "jobs");
    assert!(table.contains("attic (CPU)") && table.contains("VAL LOSS"), "{table}");

    let records = sandbox.json(&["job", "metrics", "1", "2", "--format", "json"]).expect("a list");
    let records: &[Value] = records.as_array().expect("records");
    assert_eq!((&records[1]["job"], &records[1]["step"]), (&json!(1), &json!(2)));
    assert!(records[1]["eval_loss"].is_number(), "{}", records[1]);
    let (_, csv) = printed(&sandbox, "job metrics 1 --format csv");
    assert!(csv.starts_with("job,step,loss,") && csv.contains(",eval_loss\r\n1,1,"), "{csv}");
    assert_eq!(csv.lines().count(), records.len() + 1);
}
