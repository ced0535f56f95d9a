//! Studies that are stopped, lose results or are extended, and then complete themselves.

use std::collections::BTreeSet;

use fleetune_tests::wait_until;
use serde_json::{Value, json};

use crate::sweeps::commands::Lab;

const PIPELINE: &str = "name: p
stages:
  sft: {recipe: sft.yaml}
  search: {sweep: search.yaml}
  test: {eval: rows.jsonl, of: search, trials: all, max_new_tokens: 2}
";

fn study(steps: u64, sweep: &Value) -> Lab {
    let lab = Lab::new();
    lab.write("rows.jsonl", r#"{"instruction": "What colour is snow?", "output": "White."}"#);
    lab.write("p.yaml", PIPELINE);
    lab.recipe("sft", &json!({}));
    write_search(&lab, steps, sweep);
    lab
}

fn write_search(lab: &Lab, steps: u64, sweep: &Value) {
    let keys = json!({
        "init_adapter": "job:sft", "model_name_or_path": null, "r": null, "eval_dataset": "rows.jsonl",
        "max_steps": steps, "sweep": sweep,
    });
    lab.recipe("search", &keys);
}

fn trials(lab: &Lab) -> Vec<Value> {
    lab.json("sweep show p-search")["trials"].as_array().unwrap().clone()
}

fn count_jobs(lab: &Lab) -> u64 {
    lab.json("job list --all").as_array().unwrap().len() as u64
}

/// Asserts that each trial with a result has one test, and returns their number.
fn count_tested(lab: &Lab) -> usize {
    let jobs = trials(lab).into_iter().map(|trial| lab.0.show(trial["job"].as_u64().unwrap()));
    let complete = Vec::from_iter(jobs.filter(|job| job["phase"] == "succeeded"));
    for job in &complete {
        assert_eq!(job["evaluations"].as_array().unwrap().len(), 1, "{job:#}");
    }
    complete.len()
}

/// Returns the job that a job resumes, and the steps in its metrics.
fn steps_of(lab: &Lab, job: u64) -> (Option<u64>, BTreeSet<u64>) {
    let resumed = lab.0.show(job)["resumed_from"].as_u64();
    let metrics = lab.json(&format!("job metrics {job} --format json"));
    (resumed, metrics.as_array().unwrap().iter().filter_map(|it| it["step"].as_u64()).collect())
}

#[test]
#[ignore = "slow"]
fn a_stopped_search_that_has_lost_an_adapter_resumes_its_other_trials() {
    let rate = json!({"min": 1e-4, "max": 1e-2, "distribution": "log_uniform"});
    let sweep = json!({"strategy": "asha", "max_trials": 6, "parameters": {"learning_rate": rate}});
    let lab = study(90, &sweep);
    lab.json("pipeline p.yaml");
    lab.0.wait_submitted(2);
    wait_until("three trials at a rung", || {
        trials(&lab).iter().filter(|trial| trial["results"] != json!([])).count() >= 3
    });
    assert_eq!(lab.json("pipeline stop p")["status"], "cancelled");
    lab.run("adapters remove 2", 0, "");
    let stopped = count_jobs(&lab);
    let saved = (3..=stopped).filter(|job| lab.0.show(*job)["checkpoint"].is_object());
    let saved = BTreeSet::from_iter(saved);
    assert!(saved.len() >= 2, "{saved:?}");

    lab.run("pipeline p.yaml --dry-run", 0, "continues the sweep `p-search`");
    lab.run("pipeline p.yaml --wait", 0, "sft reused");
    assert!(count_tested(&lab) >= 1);
    let mut resumed = BTreeSet::new();
    for trial in trials(&lab) {
        let (from, steps) = steps_of(&lab, trial["job"].as_u64().unwrap());
        resumed.extend(from);
        // A resumed job has the metrics of the earlier one.
        assert_eq!(steps.first().map(|first| *first <= 1), Some(true), "{trial}: {steps:?}");
    }
    assert_eq!(resumed, saved);
    let compared = lab.json("compare --sweep p-search")["jobs"].as_array().unwrap().len();
    assert_eq!(compared, trials(&lab).len(), "a replaced job is no further trial");
    let all = count_jobs(&lab);
    lab.run("pipeline p.yaml --wait", 0, "search reused");
    assert_eq!(count_jobs(&lab), all);
}

#[test]
#[ignore = "slow"]
fn a_grid_on_an_earlier_stage_is_extended_and_each_trial_is_tested_once() {
    let grid = |count: u32| json!({"parameters": {"learning_rate": Vec::from_iter((1..=count).map(|it| f64::from(it) / 1e3))}});
    let lab = study(40, &grid(2));
    lab.json("pipeline p.yaml");
    lab.0.wait_submitted(2);
    lab.run("sweep pause p-search", 0, "");
    write_search(&lab, 40, &grid(3));
    lab.run("sweep extend p-search search.yaml", 0, "gains 1 trial");
    lab.run("sweep resume p-search", 0, "");
    lab.run("pipeline wait p --timeout 10m", 0, "test-3");
    assert_eq!((count_tested(&lab), count_jobs(&lab)), (3, 7));

    // The file alone does the same.
    write_search(&lab, 40, &grid(4));
    lab.run("pipeline p.yaml --wait", 0, "test-4 succeeded");
    assert_eq!((count_tested(&lab), count_jobs(&lab)), (4, 9));

    write_search(&lab, 40, &grid(5));
    lab.run("sweep extend p-search search.yaml --wait", 0, "");
    let eval = "eval --sweep p-search --data rows.jsonl --max-new-tokens 2 --wait";
    lab.run(eval, 0, "4 of 5 jobs have an equal evaluation already");
    assert_eq!((count_tested(&lab), count_jobs(&lab)), (5, 11));
    let [reused, repeated] = [eval, &format!("{eval} --rerun")].map(|line| {
        let mut rows = lab.json(line).as_array().unwrap().clone();
        rows.iter_mut().for_each(|row| row["evaluation"] = Value::Null);
        rows
    });
    assert_eq!((reused, count_jobs(&lab)), (repeated, 16));
}
