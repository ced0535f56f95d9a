//! Sweeps of tasks with rewards.

use std::fs;

use fleetune_tests::{Sandbox, demo_asset};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::sweeps::ended;

/// Runs a sweep of a GRPO recipe that rewards long answers.
fn sweep(sandbox: &Sandbox, keys: &str) -> Value {
    let row = |number| format!("{}\n", json!({"prompt": format!("What is {number}?")}));
    let rows: String = (0..8).map(row).collect();
    fs::write(sandbox.folder().join("prompts.jsonl"), rows).expect("rows");
    let text = format!(
        "task: grpo\nmodel_name_or_path: {}\ndataset_name: prompts.jsonl\ntest_split_size: 2\n\
         max_steps: 4\nmax_length: 32\nmax_completion_length: 6\nnum_generations: 2\n\
         per_device_train_batch_size: 4\ntemperature: 2\n\
         rewards: [{{expression: 'completion | length', name: long}}, {{expression: '-100', name: low}}]\n\
         sweep: {{{keys}, parameters: {{learning_rate: [1e-5, 3e-2]}}}}\n",
        demo_asset("model").display()
    );
    let path = sandbox.folder().join("long.yaml");
    fs::write(&path, text).expect("a recipe");
    let started = sandbox.json(&["sweep", path.to_str().expect("a path")]).expect("a sweep");
    ended(sandbox, started["sweep"].as_str().expect("a name"))
}

/// Returns the values of all trials at a rung.
fn values(sweep: &Value, rung: usize) -> Vec<f64> {
    let trials = sweep["trials"].as_array().expect("trials").iter();
    trials.filter_map(|trial| trial["results"][rung]["value"].as_f64()).collect()
}

#[test]
fn the_trial_with_the_highest_held_out_reward_continues_and_wins() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    let found = sweep(&sandbox, "strategy: asha, reduction_factor: 2, min_resource: 0.5");
    assert_eq!((&found["metric"], &found["goal"]), (&json!("eval_reward"), &json!("maximize")));
    let [first, second] = values(&found, 0)[..] else { panic!("{found:#}") };
    assert!(first < 0.0 && first != second, "{found:#}");
    assert_eq!(values(&found, 1).len(), 1, "{found:#}");
    assert_eq!(found["best"], found["trials"][usize::from(second > first)]["job"]);

    let plot = sandbox.folder().join("plot.svg");
    let plotted = sandbox.cli(&["sweep", "plot", "long", "--out", plot.to_str().expect("a path")]);
    assert!(plotted.status.success(), "{}", String::from_utf8_lossy(&plotted.stderr));
    let plot = fs::read_to_string(plot).expect("a plot");
    assert!(plot.contains("eval_reward") && !plot.contains("NaN"));
    let best = sandbox.json(&["sweep", "best", "long", "--submit"]).expect("a job");
    let job = sandbox.wait_job(best["id"].as_u64().expect("an id"));
    assert_eq!(job["phase"], "succeeded", "{job:#}");
}

#[test]
#[ignore = "slow"]
fn a_population_is_ranked_by_one_named_reward() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    let keys = "strategy: pbt, max_trials: 2, min_resource: 0.5, metric: rewards/long/mean";
    let found = sweep(&sandbox, keys);
    assert_eq!(found["metric"], "eval_rewards/long/mean");
    let last = values(&found, 1);
    // The sum of both rewards is negative.
    assert!(last.len() == 2 && last.iter().all(|value| *value > 0.0), "{found:#}");
}
